package main

import (
	"context"
	"fmt"
	"time"
)

// faults runs the steady load with compactions, while an apiserver restarts, another pauses, and a node is killed.
// Each fault has its share of -fault-time, and takes longer if the recovery from it does.
func (r *kubeRun) faults() {
	// The victim leads the node leases, and serves the apiserver that neither restarts nor pauses.
	victim := r.leaderOf(r.leases.key(0))
	r.startApiservers(victim)
	defer r.stopApiservers()
	defer r.startCompactor(r.o.kube.compact)()
	r.show("faults: writes offered", "/s", r.rate)
	began, fallbacks := time.Now(), r.usage.read().fallbacks
	after := func(percent time.Duration) time.Time { return began.Add(r.o.kube.faultTime * percent / 100) }
	r.writeDuring(r.rate, r.writeMix, func() {
		r.span("no fault", after(10), func() {})
		r.span("restart of an apiserver", after(45), func() { r.restartApiserver(1) })
		r.span("pause of an apiserver", after(65), func() { r.pauseApiserver(r.apiservers[2]) })
		// The kill is observed for a while even if the other faults have used up the time.
		end := time.Now().Add(max(time.Until(after(100)), r.o.kube.faultTime/5))
		r.span("kill of a node", end, func() { r.killNode(victim, end) })
	})
	r.show("faults: length", "s", time.Since(began).Seconds())
	r.show("faults: events verified", "", float64(len(r.verify())))
	r.judgeReads("end of the load", r.took.take()[consistentReads])
	if r.store != "etcd" {
		r.show("faults: fallbacks to history", "", r.usage.read().fallbacks-fallbacks)
	}
}

// span causes a fault, and reports what the other clients have seen until end.
func (r *kubeRun) span(name string, end time.Time, fault func()) {
	r.logf("next: %s", name)
	began, writes := time.Now(), r.writes.Load()
	fault()
	time.Sleep(time.Until(end))
	took := r.took.take()
	r.show(name+": writes", "/s", float64(r.writes.Load()-writes)/time.Since(began).Seconds())
	r.showQuantile(name+": renewals, p99", took[r.leases.name], 0.99)
	r.showQuantile(name+": longest renewal", took[r.leases.name], 1)
	r.judgeReads(name, took[consistentReads])
	if r.store != "etcd" {
		if size, err := r.size(); err == nil {
			r.show(name+": data with history", "MB", size.megabytes)
		}
	}
}

func (r *kubeRun) judgeReads(when string, ms []float64) {
	if len(ms) == 0 {
		return
	}
	longest := quantile(ms, 1)
	r.show(when+": longest consistent read", "ms", longest)
	if r.store == "pontoon" && longest >= float64(readPatience.Milliseconds()) {
		r.fail(fmt.Sprintf("%s: no consistent read waits %v", when, readPatience), fmt.Errorf("one waited %.0f ms", longest))
	}
}

// restartApiserver replaces an apiserver with one that lists all resources, and replays what has changed meanwhile.
func (r *kubeRun) restartApiserver(i int) {
	old, resources := r.apiservers[i], r.cached()
	old.stop()
	r.verifyEvents(old)
	began, a := time.Now(), r.newApiserver(old.node, resources...)
	parallel(len(resources), len(resources), func(n int) { a.follow(n, r.list(a.clients[n], resources[n])) })
	r.show("restart of an apiserver: lists", "s", time.Since(began).Seconds())
	if r.apiservers[i] = a; a.catchUp() {
		r.show("restart of an apiserver: until it has caught up", "s", time.Since(began).Seconds())
		a.serve()
	}
}

func (r *kubeRun) pauseApiserver(a *apiserver) {
	a.outages.Add(1)
	a.pause(r.o.kube.pause)
	if resumed := time.Now(); a.catchUp() {
		r.show("pause of an apiserver: from its end until it has caught up", "s", time.Since(resumed).Seconds())
		a.outages.Add(1)
	}
}

// killNode kills a node, and starts it again after -down unless that is after end.
func (r *kubeRun) killNode(i int, end time.Time) {
	n, leader := r.Nodes[i], r.Nodes[r.leaderOf(r.leases.key(0))]
	r.logf("killing %s; %s leads the node leases", n.Name, leader.Name)
	r.usage.read()
	check(n.Kill())
	if r.killed = n; time.Until(end) < r.o.kube.down {
		return
	}
	time.Sleep(r.o.kube.down)
	ctx, cancel := context.WithTimeout(r.ctx, retryTimeout)
	defer cancel()
	began := time.Now()
	check(n.Start())
	if err := n.WaitReady(ctx); err != nil {
		r.fail("a killed node restarts", err)
		return
	}
	r.killed = nil
	r.show("kill of a node: from its start until it is ready", "s", time.Since(began).Seconds())
}

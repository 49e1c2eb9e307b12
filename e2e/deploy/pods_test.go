package deploy

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	appsv1 "k8s.io/api/apps/v1"
)

// set is a StatefulSet whose pods run in this machine.
type set struct {
	t    *testing.T
	ctx  context.Context
	pods []*pod // all that there may be
	n    int    // how many there are
}

func newSet(t *testing.T, image string, objects []any, most int) *set {
	t.Helper()
	s := find[*appsv1.StatefulSet](objects)[0]
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	t.Cleanup(cancel)
	out := &set{t: t, ctx: ctx, pods: podsOf(s, t.TempDir(), "pontoon", most)}
	for _, p := range out.pods {
		if err := copyImage(image, p.root); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { out.scale(0) })
	return out
}

// scale creates or deletes pods. Their names can be looked up before they are ready.
func (s *set) scale(n int) {
	s.t.Helper()
	for s.n > n {
		s.n--
		s.pods[s.n].delete()
	}
	var hosts strings.Builder
	for _, p := range s.pods[:n] {
		hosts.WriteString(p.ip + " " + p.name + ".pontoon-peers.pontoon.svc pontoon-peers.pontoon.svc\n")
	}
	for _, p := range s.pods[:n] {
		if err := os.WriteFile(
			filepath.Join(p.root, "etc/hosts"), []byte(hosts.String()), 0o644,
		); err != nil {
			s.t.Fatal(err)
		}
	}
	for ; s.n < n; s.n++ {
		if err := s.pods[s.n].create(); err != nil {
			s.t.Fatal(err)
		}
	}
}

// ready waits until all pods are ready.
func (s *set) ready() {
	s.t.Helper()
	for _, p := range s.pods[:s.n] {
		s.await(p, "ready", func() bool { return p.probe(p.spec.Containers[0].ReadinessProbe) })
	}
}

func (s *set) await(p *pod, what string, is func() bool) {
	s.t.Helper()
	for !is() {
		select {
		case <-s.ctx.Done():
			s.t.Fatalf("%s is not %s; the end of its log:\n%s", p.name, what, p.logTail())
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// pontoon runs a command in the first pod. It must succeed.
func (s *set) pontoon(args ...string) string {
	s.t.Helper()
	out, err := s.pods[0].exec("pontoon", args...)
	if err != nil {
		s.t.Fatal(err)
	}
	return out
}

// healthy waits until all ranges have all replicas, and nothing else is wrong.
func (s *set) healthy() {
	s.t.Helper()
	for {
		out, err := s.pods[0].exec("pontoon", "cluster", "status")
		if err == nil {
			return
		}
		select {
		case <-s.ctx.Done():
			s.t.Fatalf("%v\n%s", err, out)
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// startLoad starts clients that use all pods.
func (s *set) startLoad() *clients {
	s.t.Helper()
	var endpoints []string
	for _, p := range s.pods {
		endpoints = append(endpoints, "http://"+p.ip+":2379")
	}
	cli, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		s.t.Fatal(err)
	}
	load := startClients(s.ctx, cli)
	s.t.Cleanup(func() {
		load.end()
		_ = cli.Close()
	})
	return load
}

// endLoad stops the clients, none of which may have failed.
func (s *set) endLoad(load *clients) {
	s.t.Helper()
	if _, failures := load.end(); len(failures) > 0 {
		s.t.Errorf("%d requests failed:\n%s", len(failures), strings.Join(failures[:min(10, len(failures))], "\n"))
	}
}

// TestPods does with the StatefulSet what operators do, while clients use the cluster.
func TestPods(t *testing.T) {
	needPrograms(t, "helm")
	image, here := alone(t)
	if !here {
		return
	}
	s := newSet(t, image, render(t), 5)
	began := time.Now()
	s.scale(3)
	s.ready()
	load := s.startLoad()
	step := func(what string) {
		t.Logf("%4.0fs %s: %s", time.Since(began).Seconds(), what, load.report())
	}
	step("founded")

	s.scale(5)
	s.ready()
	s.healthy()
	step("scaled to 5")
	for _, p := range []*pod{s.pods[4], s.pods[3]} {
		s.pontoon("node", "decommission", p.name, "--yes")
		s.await(p, "standing by", func() bool { return p.logged("was removed from the cluster: stop it") })
		if time.Sleep(2 * restartAfter); !p.probe(p.spec.Containers[0].LivenessProbe) {
			t.Errorf("%s is started again before its pod is deleted:\n%s", p.name, p.logTail())
		}
		s.scale(s.n - 1)
	}
	s.healthy()
	step("scaled to 3")

	s.scale(4) // its volume has the data of a removed node
	s.ready()
	s.healthy()
	if old, err := filepath.Glob(
		filepath.Join(s.pods[3].volume(), "removed-*", "data"),
	); err != nil || len(old) != 1 {
		t.Errorf("the data of the removed node: %v, %v", old, err)
	}
	step("scaled to 4 with a volume that was used")

	s.loseVolume(s.pods[1])
	step("a volume lost")

	for _, p := range s.pods[:s.n] {
		p.kill()
	}
	time.Sleep(2 * restartAfter)
	s.ready()
	s.healthy()
	step("all restarted at once")

	for _, p := range s.pods[:s.n] { // as `kubectl rollout restart` does
		p.delete()
		if err := p.create(); err != nil {
			t.Fatal(err)
		}
		s.ready()
	}
	step("restarted one after the other")
	s.endLoad(load)
	for _, p := range s.pods {
		if p.logged("unknown setting") || p.logged("remove the surrounding characters") {
			t.Errorf("%s does not take its variables as they are:\n%s", p.name, p.logTail())
		}
	}
}

// loseVolume gives a pod an empty volume. Its node is refused until it is given up. Then the pod joins as a
// new node, without another change.
func (s *set) loseVolume(p *pod) {
	s.t.Helper()
	p.delete()
	entries, err := os.ReadDir(p.volume())
	if err != nil {
		s.t.Fatal(err)
	}
	for _, e := range entries {
		if err := os.RemoveAll(filepath.Join(p.volume(), e.Name())); err != nil {
			s.t.Fatal(err)
		}
	}
	if err := p.create(); err != nil {
		s.t.Fatal(err)
	}
	s.await(p, "refused", func() bool { return p.logged("has already been bootstrapped with another disk") })
	if p.probe(p.spec.Containers[0].ReadinessProbe) {
		s.t.Errorf("%s is ready without its data", p.name)
	}
	s.pontoon("node", "decommission", p.name, "--lost", "--yes")
	s.ready()
	s.healthy()
}

package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// appCell is a shape with a number of callers.
type appCell struct {
	shape   string
	callers int
}

func (c appCell) String() string { return fmt.Sprint(c.shape, "@", c.callers) }

// splitCPUGoals limit the CPU time of an operation after a split, as a multiple of that with one range.
var splitCPUGoals = map[appCell]float64{{"create", 16}: 2.5}

// appSide is a cluster that runs the shapes.
type appSide struct {
	store  string
	ranges int
}

// appCosts are sums over all nodes. cpu is in microseconds, and a log entry counts once, not for each replica.
type appCosts struct{ cpu, entries, messages, bytes float64 }

// appSample is one measurement. Its costs are per successful operation.
type appSample struct {
	appCosts
	rate    float64
	failure string // empty if all operations succeeded
}

// appRound has the samples of one round.
type appRound map[appSide]map[appCell]appSample

// apps compares the requests of metadata stores with etcd, or with -old, before and after their keys split.
func apps(o *options) (figures []*figure, err error) {
	var names []string
	var shapes []shape
	for _, s := range appShapes {
		if names = append(names, s.name); o.selected(s.name) {
			shapes = append(shapes, s)
		}
	}
	if err := o.checkOnly(names...); err != nil {
		return nil, err
	}
	var sides []appSide
	for _, ranges := range o.rangeCounts {
		if other := o.appBaseline(ranges); !slices.Contains(sides, other) {
			sides = append(sides, other)
		}
		sides = append(sides, appSide{"pontoon", ranges})
	}
	for range o.rounds {
		round := appRound{}
		for _, s := range sides {
			if round[s], err = o.runShapes(s, shapes); err != nil {
				return nil, err
			}
		}
		for _, s := range shapes {
			for _, callers := range o.callers {
				figures = mergeRound(figures, round.figures(o, appCell{s.name, callers}))
			}
		}
		slices.Reverse(sides)
	}
	return figures, nil
}

func (o *options) appBaseline(ranges int) appSide {
	if o.old == "" {
		ranges = 1
	}
	return appSide{o.baseline(), ranges}
}

// runShapes measures shapes on a new cluster.
func (o *options) runShapes(on appSide, shapes []shape) (map[appCell]appSample, error) {
	samples := map[appCell]appSample{}
	_, err := workload{run: func(b *bench) {
		if on.store != "etcd" {
			b.command("balance", "pause", "split", "--yes") // load would otherwise add ranges
		}
		a := newApp(b)
		for _, s := range shapes {
			for _, callers := range o.callers {
				cell, m := appCell{s.name, callers}, a.measure(s, callers)
				samples[cell] = m
				fmt.Fprintf(os.Stderr, "%s, %s: %v: %s/s, %.0f µs, %.2f entries, %.1f messages, %.0f bytes %s\n",
					on.store, rangesName(on.ranges), cell, number(m.rate), m.cpu, m.entries, m.messages, m.bytes, m.failure)
			}
		}
	}}.runOn(o, side{on.store, evenSplits(o.size, on.ranges, appKey)})
	return samples, err
}

func rangesName(ranges int) string {
	if ranges == 1 {
		return "unsplit"
	}
	return fmt.Sprint(ranges, " ranges")
}

// figures returns the rows of one cell.
func (r appRound) figures(o *options, cell appCell) (all []*figure) {
	for _, ranges := range o.rangeCounts {
		row := func(name, unit string, a, b float64) *figure {
			f := &figure{Name: fmt.Sprintf("%v, %s%s", cell, rangesName(ranges), name), Unit: unit, Less: name != ""}
			f.add(a, b)
			all = append(all, f)
			return f
		}
		ours, other := r[appSide{"pontoon", ranges}][cell], r[o.appBaseline(ranges)][cell]
		rate := row("", "/s", ours.rate, other.rate)
		if rate.Invalid = ours.failure; ours.failure == "" && other.failure != "" {
			rate.Invalid = o.baseline() + ": " + other.failure
		}
		row(", CPU", "µs", ours.cpu, other.cpu)
		row(", log", "entries", ours.entries, other.entries)
		if f := row(", peer messages", "messages", ours.messages, other.messages); o.old == "" {
			f.Note = "etcd does not count them"
		}
		row(", peer traffic", "bytes", ours.bytes, other.bytes)
		if unsplit, ok := r[appSide{"pontoon", 1}][cell]; ok && ranges > 1 {
			row(", CPU compared with unsplit", "µs", ours.cpu, unsplit.cpu).Goal = splitCPUGoals[cell]
		}
	}
	return all
}

func (a *app) measure(s shape, callers int) appSample {
	most := math.MaxInt
	if s.prepare != nil {
		most = s.prepare(a, a.next)
	}
	a.drive(s, callers, a.o.warm, most/4)
	before := a.peerCosts()
	cpu, began := a.cpu(), time.Now() // between the scrapes, which take CPU time too
	done, failure := a.drive(s, callers, a.o.duration(3*time.Second), most-most/4)
	rate, cpu := float64(done)/time.Since(began).Seconds(), a.cpu()-cpu
	after, n := a.peerCosts(), float64(max(done, 1))
	return appSample{rate: rate, failure: failure, appCosts: appCosts{
		cpu: cpu / n, entries: (after.entries - before.entries) / n,
		messages: (after.messages - before.messages) / n, bytes: (after.bytes - before.bytes) / n,
	}}
}

// drive starts operations for some time, up to a number of them. It waits for all, so that their costs are complete.
func (a *app) drive(s shape, callers int, span time.Duration, most int) (done int, failure string) {
	ctx, cancel := context.WithTimeout(a.ctx, span+waitMax)
	defer cancel()
	var taken, failed atomic.Int64
	var first sync.Once
	end := time.Now().Add(span)
	parallel(callers, callers, func(int) {
		for time.Now().Before(end) {
			i := int(taken.Add(1)) - 1
			if i >= most {
				return
			}
			// A node in turn could always have the range of the scattered key, or never.
			if err := s.run(appCall{a, ctx, a.client(rand.Int()), a.next + i}); err != nil {
				failed.Add(1)
				first.Do(func() { failure = err.Error() })
			}
		}
	})
	started := min(int(taken.Load()), most)
	if a.next += started; failure != "" {
		failure = fmt.Sprintf("%d of %d operations failed: %s", failed.Load(), started, failure)
	}
	return started - int(failed.Load()), failure
}

// peerCosts returns the totals so far, except for the CPU time.
func (a *app) peerCosts() appCosts {
	scraped := fetchAll(a.Nodes, "/metrics", waitMax)
	if a.store == "etcd" {
		return appCosts{
			entries: sumOf(scraped, "etcd_server_proposals_committed_total") / float64(len(scraped)),
			bytes:   sumOf(scraped, "etcd_network_peer_sent_bytes_total"),
		}
	}
	return appCosts{
		entries:  sumOf(scraped, "pontoon_raft_proposals_total"),
		messages: sumOf(scraped, "pontoon_transport_messages_total", `"out"`),
		bytes:    sumOf(scraped, "pontoon_transport_bytes_total", `"out"`),
	}
}

package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// sheet collects the figures of a long run, and keeps them if the run is aborted.
type sheet struct {
	o *options

	mu      sync.Mutex
	figures []*figure
}

// newSheet returns a sheet that abort prints and saves.
func (o *options) newSheet() *sheet {
	s := &sheet{o: o}
	salvage := func() {
		s.mu.Lock() // never unlocked: the process exits
		fmt.Println("The run has failed. These are its figures so far:")
		_ = judge(os.Stdout, s.figures, o.quick)
		if err := o.write(s.figures); err != nil {
			fmt.Fprintln(os.Stderr, "speed:", err)
		}
	}
	beforeAbort.Store(&salvage)
	return s
}

func (s *sheet) add(f *figure) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.figures = mergeRound(s.figures, []*figure{f})
}

// turn is one store's part of a run that fills a sheet.
type turn struct {
	*bench
	sheet    *sheet
	loggedAt atomic.Int64 // the second in which retry last logged an error
}

// startTurn starts a cluster. Pontoon has its default flags, and etcd needs a larger quota.
func (s *sheet) startTurn(store string) *turn { return s.startTurnOf(store, s.o.members(store)) }

func (s *sheet) startTurnOf(store string, nodes int) *turn {
	flags := s.o.shardFlags(store, "")
	if store == "etcd" {
		flags = []string{"--quota-backend-bytes", "17179869184"}
	}
	if s.o.profile != "" {
		flags = append(flags, "--enable-pprof")
	}
	c := must(s.o.launch(store, store, nodes, flags))
	if store != "etcd" {
		c.command("balance", "settings", "freeMin=0.001", "--yes") // the nodes share one disk, which the run may fill
	}
	return &turn{bench: &bench{cluster: c, o: s.o, store: store, ctx: context.Background()}, sheet: s}
}

// stores returns the stores that take turns. The baseline goes first.
func (o *options) stores() []string {
	if o.skipEtcd && o.old == "" {
		return []string{"pontoon"}
	}
	return []string{o.baseline(), "pontoon"}
}

func (t *turn) logf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%s %s: %s\n", time.Now().Format(time.TimeOnly), t.store, fmt.Sprintf(format, args...))
}

// show adds a value to this store's side of a figure.
func (t *turn) show(name, unit string, value float64) { t.showWithGoal(name, unit, value, 0) }

// showWithGoal is show for a cost that may be at most goal times etcd's.
func (t *turn) showWithGoal(name, unit string, value, goal float64) {
	t.logf("%s: %s %s", name, number(value), unit)
	f := &figure{Name: name, Unit: unit, B: []float64{value}}
	if t.store == "pontoon" {
		f.A, f.B = f.B, nil
	}
	if goal > 0 && t.o.stores()[0] == "etcd" {
		f.Goal, f.Less = goal, true
	}
	t.sheet.add(f)
}

// fail logs a failed check, which fails the run once it has ended.
func (t *turn) fail(name string, err error) {
	t.logf("FAILED: %s: %v", name, err)
	t.sheet.add(&figure{Name: fmt.Sprintf("%s, failed check %q", t.store, name), A: []float64{1}, Invalid: err.Error()})
}

// showSize reports the size of the store at a point of the run.
func (t *turn) showSize(when string) {
	if t.store != "etcd" {
		size := must(t.size())
		t.show(when+": data with history", "MB", size.megabytes)
		t.show(when+": ranges", "", size.ranges)
	}
	t.showDiskUse(when)
}

func (t *turn) showDiskUse(when string) {
	t.show(when+": size on disk of all nodes", "MB", t.diskUse()*float64(len(t.Nodes))*(1<<20)/1e6)
}

// awaitRest waits until no range or leader has changed for -rest, but for at most -wait. etcd just gets the pause.
func (t *turn) awaitRest() {
	ctx, cancel := context.WithTimeout(t.ctx, t.o.wait)
	defer cancel()
	for previous, changed := "", time.Now(); ctx.Err() == nil && time.Since(changed) < t.o.rest; time.Sleep(time.Second) {
		if t.store == "etcd" {
			continue
		}
		if state, summary := t.layout(ctx); state == "" || state != previous {
			if state != previous {
				t.logf("%s", summary)
			}
			previous, changed = state, time.Now()
		}
	}
}

// A request of a long run is retried, because an overloaded or failing node is no reason to lose the run.
const attemptTimeout, retryTimeout = 30 * time.Second, 5 * time.Minute

// retry repeats a request until it succeeds, and returns the number of failed attempts.
func (t *turn) retry(what string, request func(context.Context) error) (failures int) {
	for began := time.Now(); ; failures++ {
		ctx, cancel := context.WithTimeout(t.ctx, attemptTimeout)
		err := request(ctx)
		if cancel(); err == nil {
			return failures
		}
		if time.Since(began) > retryTimeout {
			abort(fmt.Errorf("failed to %s for %v: %w", what, retryTimeout, err))
		}
		if now, logged := time.Now().Unix(), t.loggedAt.Load(); now > logged && t.loggedAt.CompareAndSwap(logged, now) {
			t.logf("failed to %s, retrying: %v", what, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

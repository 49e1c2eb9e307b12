package sim

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// archive has every version that was in any node's engine, by key, revision and op.
type archive map[archiveKey]archived

type archiveKey struct {
	key string
	rev int64
	op  uint32
}

type archived struct {
	history.Event
	op uint32
}

// collect adds the versions that the engines of running nodes have now. Every version in an engine is
// committed.
func (a archive) collect(c *Cluster) {
	for _, n := range c.all() {
		if err := a.collectFrom(context.Background(), n); err != nil {
			c.Logf("node %d shows no versions: %v", n.index, err)
		}
	}
}

// collectFrom adds the versions of one node.
func (a archive) collectFrom(ctx context.Context, n *Node) error {
	found, err := call(ctx, n, func(_ context.Context, p *node.Node) (found []archived, err error) {
		n.inspect(func() {
			err = p.Versions(func(kv *mvccpb.KeyValue, op uint32, deleted bool) {
				found = append(found, archived{history.Event{KV: kvs(kv)[0], Deleted: deleted}, op})
			})
		})
		return found, err
	})
	for _, e := range found {
		a[archiveKey{e.Key, e.Mod, e.op}] = e
	}
	return err
}

// sorted returns the versions in the order of their events. With own, it has only the keys of the workload.
func (a archive) sorted(own bool) []archived {
	list := make([]archived, 0, len(a))
	for _, e := range a {
		if !own || e.Key >= keysStart && e.Key < keysEnd {
			list = append(list, e)
		}
	}
	slices.SortFunc(list, func(a, b archived) int {
		return cmp.Or(cmp.Compare(a.Mod, b.Mod), cmp.Compare(a.op, b.op), cmp.Compare(a.Key, b.Key))
	})
	return list
}

// timeline returns what has happened by the archive. See sorted.
func (a archive) timeline(own bool) *history.Timeline {
	list := a.sorted(own)
	events := make([]history.Event, len(list))
	for i, e := range list {
		events[i] = e.Event
	}
	return history.NewTimeline(events)
}

// archiveEvery is shorter than the two seconds for which compacted history stays in the engines.
const archiveEvery = 1500 * time.Millisecond

// keepArchive collects versions that will be removed before the end.
func (ws *Watchers) keepArchive() {
	defer close(ws.kept)
	for {
		select {
		case <-time.After(archiveEvery):
			if !ws.w.opt.Compact || ws.archivePaused.Load() {
				continue
			}
		case <-ws.archiveNow:
		case <-ws.archived:
			return
		case <-ws.halt:
			return
		}
		// While a node is down or suspended, the others keep the history.
		var wg sync.WaitGroup
		var parts []archive
		for _, n := range ws.w.c.all() {
			part := archive{}
			parts = append(parts, part)
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), n.inspectWithin())
				defer cancel()
				_ = part.collectFrom(ctx, n)
			})
		}
		wg.Wait()
		for _, part := range parts {
			maps.Copy(ws.archive, part)
		}
	}
}

// archiveSoon collects the versions of all nodes before virtual time passes.
func (ws *Watchers) archiveSoon() {
	select {
	case ws.archiveNow <- struct{}{}:
	default:
	}
}

// WatchVerdict is the result of Watchers.Verify.
type WatchVerdict struct {
	Watchers, Compacted          int
	Calls                        int
	Events, Responses, Bookmarks int
	Happened                     int           // events
	Caught                       time.Duration // the time until all watchers had everything
	Violations                   []history.Violation
}

// String returns a summary.
func (v WatchVerdict) String() string {
	return fmt.Sprintf("%d watchers (%d from below a compaction) in %d calls saw %d events in %d responses and %d bookmarks; "+
		"%d events happened; all were there after %v",
		v.Watchers, v.Compacted, v.Calls, v.Events, v.Responses, v.Bookmarks, v.Happened, v.Caught)
}

// Verify waits until all watchers have everything up to the last revision, end. It then checks what they got.
// The workload must have been verified before, and all faults must have ended. Any error fails the test.
func (ws *Watchers) Verify(end int64) WatchVerdict {
	c := ws.w.c
	c.t.Helper()
	v := ws.judge(end)
	for i, found := range v.Violations {
		if i == 10 {
			c.t.Errorf("seed %d: and %d more", c.opt.Seed, len(v.Violations)-i)
			break
		}
		c.t.Errorf("seed %d: %v", c.opt.Seed, found)
	}
	return v
}

func (ws *Watchers) judge(end int64) WatchVerdict {
	v := ws.judgeEvents(end)
	ops, _ := ws.w.rec.Finish()
	v.Violations = append(v.Violations, history.CheckTimeline(ws.archive.timeline(true), ops)...)
	return v
}

// judgeEvents completes the archive, and compares it with what the watchers get.
func (ws *Watchers) judgeEvents(end int64) WatchVerdict {
	c := ws.w.c
	close(ws.archived)
	<-ws.kept
	ws.archive.collect(c)
	ws.timeline = ws.archive.timeline(false)
	close(ws.final)
	began := time.Now()
	there := make(chan struct{})
	go func() {
		ws.wg.Wait()
		close(there)
	}()
	select {
	case <-there:
	case <-time.After(ProgressWithin):
		ws.stop()
		<-there
	}
	v := WatchVerdict{Caught: time.Since(began), Happened: ws.timeline.Len()}
	ws.archive.collect(c)
	if n := ws.archive.timeline(false).Len(); n != v.Happened {
		v.Violations = append(v.Violations, history.Violation{
			Rule: "timeline", Text: fmt.Sprintf("%d events became %d after all was calm", v.Happened, n),
		})
	}
	for _, w := range ws.watchers() {
		v.count(w)
		if found := cmp.Or(history.CheckWatch(&w.Watch, ws.timeline, end), w.checkStrictly(ws.w.recovered.Load())); found != nil {
			v.Violations = append(v.Violations, *found)
		}
	}
	return v
}

// checkStrictly checks guarantees beyond etcd's. A header never passes a later event. A compaction cancels no watcher
// that has reached it, and takes the previous versions only from the revision at which a call starts.
// A recovery may cancel any watcher of a rebuilt range, or of one in which a transaction then commits behind it.
func (w *watcher) checkStrictly(recovered bool) *history.Violation {
	for _, call := range w.Calls {
		header := int64(0)
		for _, r := range call.Responses {
			if r.Kind == history.Compacted && r.Compact <= header && !recovered {
				return &history.Violation{Rule: "floor", Text: fmt.Sprintf("watch %v on node %d: canceled at %d after the header %d", w, call.Node, r.Compact, header)}
			}
			for _, e := range r.Events {
				switch {
				case e.Mod <= header:
					return &history.Violation{Rule: "header", Text: fmt.Sprintf("watch %v on node %d: %v follows the header %d", w, call.Node, e, header)}
				case w.PrevKV && e.Prev == nil && e.Version != 1 && e.Mod != cmp.Or(call.Start, call.Responses[0].Revision+1):
					return &history.Violation{Rule: "exact", Text: fmt.Sprintf("watch %v on node %d: %v has no previous version", w, call.Node, e)}
				}
			}
			if r.Kind == history.Events && !r.Fragment || r.Kind == history.Progress {
				header = r.Revision
			}
		}
	}
	return nil
}

func (ws *Watchers) watchers() (all []*watcher) {
	for _, u := range ws.streams {
		all = append(all, u.all...)
	}
	return all
}

func (v *WatchVerdict) count(w *watcher) {
	v.Watchers++
	v.Calls += len(w.Calls)
	if w.over {
		v.Compacted++
	}
	v.Bookmarks += w.progress
	for _, call := range w.Calls {
		v.Responses += len(call.Responses)
		for _, r := range call.Responses {
			v.Events += len(r.Events)
		}
	}
}

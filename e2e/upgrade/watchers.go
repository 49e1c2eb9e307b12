package upgrade

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// nodeWatcher watches the keys of a load with prev_kv, always at the same node. When that node restarts, etcd's
// client resumes the watch there, so the node has to catch up from peers of either release.
type nodeWatcher struct {
	*load
	node    string
	reached atomic.Int64 // the revision of the last event
	stop    func()

	// Only the watcher's goroutine uses these until it has stopped.
	versions map[string]*mvccpb.KeyValue // of the keys that exist
	values   map[string]int64            // with their revisions
}

func (l *load) watchAt(node, endpoint string) (*nodeWatcher, error) {
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	w := &nodeWatcher{load: l, node: node, versions: map[string]*mvccpb.KeyValue{}, values: map[string]int64{}}
	w.stop = sync.OnceFunc(func() { cancel(); wg.Wait(); _ = cli.Close() })
	wg.Go(func() {
		var err error
		for resp := range cli.Watch(ctx, prefixes[0], clientv3.WithRange("x"), clientv3.WithRev(1), clientv3.WithPrevKV()) {
			err = resp.Err()
			w.receive(resp.Events)
		}
		if ctx.Err() == nil {
			l.fault("the watch at %s has ended: %v", node, err)
		}
	})
	return w, nil
}

// receive checks the events of one response. Since the watch starts at the first revision, each previous version
// must be the key's last event.
func (w *nodeWatcher) receive(events []*clientv3.Event) {
	if len(events) == 0 {
		return
	}
	at := w.reached.Load() + 1 // a revision is never split across responses
	for _, e := range events {
		key, revision := string(e.Kv.Key), e.Kv.ModRevision
		if revision < at {
			w.fault("%s: an event of revision %d came when at least %d was due", w.node, revision, at)
		}
		at = revision
		if got, want := describe(e.PrevKv), describe(w.versions[key]); got != want {
			w.fault("%s: the prev_kv of %s at revision %d is %s, but its last event was %s", w.node, key, revision, got, want)
		}
		if e.Type == clientv3.EventTypeDelete {
			delete(w.versions, key)
		} else {
			w.versions[key], w.values[string(e.Kv.Value)] = e.Kv, revision
		}
	}
	w.reached.Store(at)
}

func describe(kv *mvccpb.KeyValue) string {
	if kv == nil {
		return "none"
	}
	return fmt.Sprintf("%s=%q (version %d, created at %d, modified at %d)",
		kv.Key, kv.Value, kv.Version, kv.CreateRevision, kv.ModRevision)
}

// newest returns the revision of the newest acknowledged value.
func (l *load) newest() (revision int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.mu.written {
		revision = max(revision, r)
	}
	return revision
}

// awaitWatchers waits until each watcher has reached a revision.
func awaitWatchers(watchers []*nodeWatcher, revision int64) error {
	for end := time.Now().Add(2 * repeatFor); ; time.Sleep(pause) {
		var behind []string
		for _, w := range watchers {
			if at := w.reached.Load(); at < revision {
				behind = append(behind, fmt.Sprintf("%s at %d", w.node, at))
			}
		}
		if len(behind) == 0 {
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("watchers have not reached revision %d: %s", revision, strings.Join(behind, ", "))
		}
	}
}

// missing stops the watcher, and returns an acknowledged write whose event it lacks. The load must have finished.
func (w *nodeWatcher) missing() error {
	w.stop()
	for value, revision := range w.mu.written {
		if got := w.values[value]; got != revision {
			return fmt.Errorf("%s: the event of %q has revision %d, want %d (0: it never came)", w.node, value, got, revision)
		}
	}
	return nil
}

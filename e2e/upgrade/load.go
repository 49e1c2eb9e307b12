package upgrade

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/client"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// load is what clients do while nodes change their release. Each writer has keys of its own in several
// ranges, so it knows what every read has to return. A watcher gets all changes.
//
// A request may fail only in a way that lets any client send it again: with the code Unavailable.
type load struct {
	endpoints []string
	stop      chan struct{}
	writing   sync.WaitGroup
	watching  sync.WaitGroup

	mu struct {
		sync.Mutex
		wrong    []string         // what must not have happened
		repeated map[string]int   // requests that were sent again, by error
		done     map[string]int   // requests, by kind
		sent     map[string]bool  // values that a request had, whatever became of it
		written  map[string]int64 // acknowledged values, with their revisions
		slowest  time.Duration
	}
	events map[string]int64 // values that the watcher got, with their revisions; for check, after the end
}

const (
	writers = 6
	pause   = 15 * time.Millisecond
	// repeatFor is how long a client sends a request again.
	repeatFor   = 15 * time.Second
	lastLoadKey = "~load"
)

// Every writer has a key below each of these, in different ranges.
var prefixes = []string{"b", "k", "p", "w"}

func startLoad(endpoints []string) (*load, error) {
	l := &load{endpoints: endpoints, stop: make(chan struct{}), events: map[string]int64{}}
	l.mu.repeated, l.mu.done = map[string]int{}, map[string]int{}
	l.mu.sent, l.mu.written = map[string]bool{}, map[string]int64{}
	for i := range writers + 1 {
		cfg := clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second, Logger: zap.NewNop()}
		if i%2 == 1 {
			cfg.DialOptions = client.Options() // the last release does not know its streams
		}
		cli, err := clientv3.New(cfg)
		if err != nil {
			close(l.stop)
			l.writing.Wait()
			return nil, err
		}
		if i == writers {
			l.watching.Go(func() {
				defer func() { _ = cli.Close() }()
				l.watch(cli)
			})
			break
		}
		l.writing.Go(func() {
			defer func() { _ = cli.Close() }()
			w := &writer{load: l, cli: cli, id: i, last: map[string]string{}}
			for n := 0; !l.over(); n++ {
				w.step(n)
				time.Sleep(pause)
			}
		})
	}
	return l, nil
}

func (l *load) over() bool {
	select {
	case <-l.stop:
		return true
	default:
		return false
	}
}

// finish ends the clients and returns what was wrong.
func (l *load) finish() ([]string, error) {
	close(l.stop)
	l.writing.Wait()
	cli, err := clientv3.New(clientv3.Config{Endpoints: l.endpoints, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	defer func() { _ = cli.Close() }()
	l.request("put", func(ctx context.Context) error {
		_, err := cli.Put(ctx, lastLoadKey, "")
		return err
	})
	watched := make(chan struct{})
	go func() {
		l.watching.Wait()
		close(watched)
	}()
	select {
	case <-watched:
	case <-time.After(2 * repeatFor):
		return nil, errors.New("the watch does not get the last event")
	}
	return l.check(), nil
}

func (l *load) fault(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.wrong = append(l.mu.wrong, fmt.Sprintf(format, args...))
}

// request sends a request until it succeeds.
func (l *load) request(kind string, send func(ctx context.Context) error) bool {
	began := time.Now()
	for {
		ctx, cancel := context.WithTimeout(context.Background(), repeatFor)
		err := send(ctx)
		cancel()
		took := time.Since(began)
		l.mu.Lock()
		l.mu.slowest = max(l.mu.slowest, took)
		if err == nil {
			l.mu.done[kind]++
		} else {
			l.mu.repeated[kind+": "+err.Error()]++
		}
		l.mu.Unlock()
		switch {
		case err == nil:
			return true
		case !mayRepeat(err) || took > repeatFor:
			l.fault("%v: %s failed after %v: %v", time.Now().Format(time.TimeOnly), kind, took, err)
			return false
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// mayRepeat reports whether clients send a request again after an error.
func mayRepeat(err error) bool {
	var coded interface{ Code() codes.Code } // etcd's client turns statuses into errors of its own
	if errors.As(err, &coded) {
		return coded.Code() == codes.Unavailable
	}
	return status.Code(err) == codes.Unavailable
}

// writer is the only client that writes its keys.
type writer struct {
	*load
	cli  *clientv3.Client
	id   int
	last map[string]string // key to value; "" after a delete
}

func (w *writer) key(i int) string { return fmt.Sprintf("%s/load/%d", prefixes[i%len(prefixes)], w.id) }

// value returns a value for one attempt to write.
func (w *writer) value(n, attempt int) string {
	v := fmt.Sprintf("%d-%d-%d", w.id, n, attempt)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.sent[v] = true
	return v
}

func (w *writer) wrote(revision int64, values ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, v := range values {
		w.mu.written[v] = revision
	}
}

func (w *writer) step(n int) {
	switch n % 6 {
	case 0, 1:
		w.put(n)
	case 2:
		w.txn(n)
	case 3:
		w.delete(n)
	case 4:
		w.txn(n)
	default:
		w.list()
	}
	w.get(w.key(n))
}

func (w *writer) put(n int) {
	key, attempt, value := w.key(n), 0, ""
	w.request("put", func(ctx context.Context) error {
		attempt++
		value = w.value(n, attempt)
		resp, err := w.cli.Put(ctx, key, value)
		if err == nil {
			w.wrote(resp.Header.Revision, value)
		}
		return err
	})
	w.last[key] = value
}

func (w *writer) delete(n int) {
	key := w.key(n)
	w.request("delete", func(ctx context.Context) error {
		_, err := w.cli.Delete(ctx, key)
		return err
	})
	w.last[key] = ""
}

// txn writes two ranges at once, if a third one is as expected.
func (w *writer) txn(n int) {
	a, b, c := w.key(n), w.key(n+1), w.key(n+2)
	attempt, value := 0, ""
	cond := clientv3.Compare(clientv3.Value(c), "=", w.last[c])
	if w.last[c] == "" {
		cond = clientv3.Compare(clientv3.CreateRevision(c), "=", 0)
	}
	w.request("txn", func(ctx context.Context) error {
		attempt++
		value = w.value(n, attempt)
		resp, err := w.cli.Txn(ctx).
			If(cond).
			Then(clientv3.OpPut(a, value), clientv3.OpPut(b, value+"b")).
			Commit()
		switch {
		case err != nil:
			return err
		case !resp.Succeeded:
			w.fault("a condition on %s was wrong, which only this client writes", c)
		default:
			w.wrote(resp.Header.Revision, value, value+"b")
		}
		return nil
	})
	w.last[a], w.last[b] = value, value+"b"
}

func (w *writer) get(key string) {
	w.request("get", func(ctx context.Context) error {
		resp, err := w.cli.Get(ctx, key)
		if err != nil {
			return err
		}
		value := ""
		if len(resp.Kvs) > 0 {
			value = string(resp.Kvs[0].Value)
		}
		if value != w.last[key] {
			w.fault("%s is %q after %q was written", key, value, w.last[key])
			w.last[key] = value
		}
		return nil
	})
}

// list reads over all ranges.
func (w *writer) list() {
	w.request("list", func(ctx context.Context) error {
		resp, err := w.cli.Get(ctx, prefixes[0], clientv3.WithRange("x"))
		if err != nil {
			return err
		}
		have := map[string]string{}
		for _, kv := range resp.Kvs {
			have[string(kv.Key)] = string(kv.Value)
		}
		for key, value := range w.last {
			if have[key] != value {
				w.fault("%s is %q in a list after %q was written", key, have[key], value)
			}
		}
		return nil
	})
}

// watch follows all changes until it has seen lastLoadKey. etcd's client resumes it at other nodes.
func (l *load) watch(cli *clientv3.Client) {
	at := int64(0)
	for resp := range cli.Watch(context.Background(), "a", clientv3.WithRange("\x7f"), clientv3.WithRev(1)) {
		if err := resp.Err(); err != nil {
			l.fault("the watch was canceled: %v", err)
			return
		}
		for _, e := range resp.Events {
			if e.Kv.ModRevision < at {
				l.fault("an event of revision %d came after one of %d", e.Kv.ModRevision, at)
			}
			at = e.Kv.ModRevision
			switch value := string(e.Kv.Value); {
			case string(e.Kv.Key) == lastLoadKey:
				return
			case value != "" && strings.Contains(string(e.Kv.Key), "/load/"):
				if _, twice := l.events[value]; twice {
					l.fault("the event of %q came twice", value)
				}
				l.events[value] = at
			}
		}
	}
	l.fault("the watch has ended")
}

// check compares the events with what was written. It returns what was wrong.
func (l *load) check() []string {
	for value, revision := range l.mu.written {
		if at, ok := l.events[value]; !ok {
			l.fault("the event of %q at revision %d never came", value, revision)
		} else if at != revision {
			l.fault("the event of %q came with revision %d, not %d", value, at, revision)
		}
	}
	return l.mu.wrong
}

// summary says what the clients did.
func (l *load) summary() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var s strings.Builder
	s.WriteString(fmt.Sprintf("requests %v, the slowest took %v", l.mu.done, l.mu.slowest.Round(time.Millisecond)))
	for _, text := range slices.Sorted(maps.Keys(l.mu.repeated)) {
		s.WriteString(fmt.Sprintf("\n%6d × sent again: %s", l.mu.repeated[text], text))
	}
	return s.String()
}

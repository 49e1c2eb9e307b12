// Package gate is the server's part of an adoption: the settings that the adopter writes, and the check that keeps other
// writers out of a prefix until the cut, and out of a source's prefix after it.
package gate

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	fetchInterval     = 100 * time.Millisecond
	firstFetchTimeout = 2 * time.Second // four round trips, which delay the node's next report
)

// Gate rejects writes to closed spans. A node learns that a span is closed with its next report to the placement
// leader, and asks again before each rejection, so that a span opens at once. A nil Gate admits everything.
type Gate struct {
	fetch    func(context.Context) (map[string][]byte, error)
	closed   atomic.Pointer[[]closure] // nil until the first fetch
	fetching chan struct{}             // a semaphore: rejected writers must not flood the placement leader
	fetchAt  time.Time                 // when the next may begin; guarded by fetching
	fetches  atomic.Uint64             // how many have begun
	fetched  struct {                  // the last successful fetch; guarded by fetching
		number uint64
		closed []closure
	}
}

type closure struct {
	setting string
	Fence
	moved bool // the keys have left this cluster; otherwise they are arriving
}

func (c *closure) parse(setting string, value []byte) (ok bool) {
	if c.setting, c.moved = setting, strings.HasPrefix(setting, FenceSetting); c.moved {
		return json.Unmarshal(value, &c.Fence) == nil
	}
	return strings.HasPrefix(setting, ClosedSetting) && json.Unmarshal(value, &c.Spans) == nil
}

func (c *closure) covers(request any) bool {
	return slices.ContainsFunc(c.Spans, func(s Span) bool { return writes(request, s) })
}

// New returns a gate that gets the cluster's settings from fetch, which must be a linearizable read.
func New(fetch func(context.Context) (map[string][]byte, error)) *Gate {
	return &Gate{fetch: fetch, fetching: make(chan struct{}, 1)}
}

// Update replaces the closed spans with those in the settings. They may be stale, so only a fetch removes a fence.
func (g *Gate) Update(records []*pontoonpb.SettingRecord) {
	if g == nil {
		return
	}
	if g.closed.Load() == nil { // the previous process may have confirmed a fence
		ctx, cancel := context.WithTimeout(context.Background(), firstFetchTimeout)
		defer cancel()
		_ = g.Refresh(ctx) // until one succeeds, writes fetch too
		return
	}
	settings := map[string][]byte{}
	for _, r := range records {
		settings[r.Name] = r.Value
	}
	old, closed := g.closed.Load(), parse(settings)
	for _, c := range g.known() {
		if c.moved && settings[c.setting] == nil {
			closed = append(closed, c)
		}
	}
	g.closed.CompareAndSwap(old, &closed)
}

func (g *Gate) known() []closure {
	if g != nil {
		if closed := g.closed.Load(); closed != nil {
			return *closed
		}
	}
	return nil
}

// Adopting reports whether this cluster is known to be the destination of an adoption that is not cut.
func (g *Gate) Adopting() bool {
	return slices.ContainsFunc(g.known(), func(c closure) bool { return !c.moved })
}

func parse(settings map[string][]byte) (closed []closure) {
	for setting, value := range settings {
		if c := (closure{}); c.parse(setting, value) {
			closed = append(closed, c)
		}
	}
	return closed
}

// AdmitNow reports whether a request is known to write no closed key. Otherwise the caller must use Admit.
func (g *Gate) AdmitNow(request any) bool {
	if g == nil {
		return true
	}
	closed := g.closed.Load()
	if closed == nil {
		return !writes(request, Span{})
	}
	return check(*closed, request) == nil
}

// Admit returns an error if a request may write a closed key, according to settings that were fetched after the call.
func (g *Gate) Admit(ctx context.Context, request any) error {
	if ctx.Value(inSeries{}) != nil {
		return nil
	}
	before := g.fetches.Load()
	select {
	case g.fetching <- struct{}{}:
		defer func() { <-g.fetching }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if g.fetched.number <= before {
		if !clock.Sleep(ctx, time.Until(g.fetchAt)) {
			return ctx.Err()
		}
		g.fetchAt = time.Now().Add(fetchInterval)
		number := g.fetches.Add(1)
		settings, err := g.fetch(ctx)
		if err != nil {
			return err
		}
		g.fetched.number, g.fetched.closed = number, parse(settings)
		g.closed.Store(new(g.fetched.closed))
	}
	return check(g.fetched.closed, request)
}

// Refresh returns once the gate enforces all fences that were stored before the call.
func (g *Gate) Refresh(ctx context.Context) error { return g.Admit(ctx, nil) }

// Acknowledge returns an ambiguous error if the keys of a completed write were fenced since its admission. The cut may
// have read its last revision before that write.
func (g *Gate) Acknowledge(request any) error {
	for _, c := range g.known() {
		if c.moved && c.covers(request) {
			return rpctypes.ErrGRPCTimeout
		}
	}
	return nil
}

func check(closed []closure, request any) error {
	for _, c := range closed {
		switch {
		case !c.covers(request):
		case c.moved:
			return status.Errorf(codes.FailedPrecondition,
				"pontoon: the key has moved to another cluster, and is read-only here until `%s`", ReopenCommand(c.setting))
		case !FromAdopter(request):
			return status.Errorf(codes.FailedPrecondition,
				"pontoon: the key is being adopted, and is read-only until `pontoon adopt cut %s`", c.setting[len(ClosedSetting):])
		}
	}
	return nil
}

// FromAdopter recognizes the adopter's transactions by the write of its record, for which a tenant has no permission.
func FromAdopter(request any) bool {
	txn, _ := request.(*pb.TxnRequest)
	return len(txn.GetSuccess()) > 0 && bytes.HasPrefix(txn.Success[0].GetRequestPut().GetKey(), []byte(StatePrefix))
}

func writes(request any, s Span) bool {
	switch r := request.(type) {
	case *pb.PutRequest:
		return r != nil && s.Contains(r.Key)
	case *pb.DeleteRangeRequest:
		switch string(r.GetRangeEnd()) {
		case "":
			return r != nil && s.Contains(r.Key)
		case "\x00":
			return s.Overlaps(Span{Start: r.Key})
		}
		return s.Overlaps(Span{r.Key, r.RangeEnd})
	case *pb.TxnRequest:
		in := func(op *pb.RequestOp) bool {
			return writes(op.GetRequestPut(), s) || writes(op.GetRequestDeleteRange(), s) || writes(op.GetRequestTxn(), s)
		}
		return slices.ContainsFunc(r.GetSuccess(), in) || slices.ContainsFunc(r.GetFailure(), in)
	}
	return false
}

// Package gate is the server's part of an adoption: the settings that the adopter writes, and the checks that keep other
// clients out of a prefix until the cut, and writers out of a source's prefix after it.
package gate

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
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
	fetchInterval = 100 * time.Millisecond
	updateTimeout = 2 * time.Second // four round trips, which delay the node's next report
)

// Gate rejects requests for closed spans. A node learns that a span is closed with its next report to the placement
// leader, and asks again before each rejection, so that a span opens at once. A nil Gate admits everything.
type Gate struct {
	deps    Deps
	created time.Time
	closed  atomic.Pointer[closures] // replaced only if the settings change
	// expires is how long after created the settings stop being recent enough for reads.
	expires atomic.Int64
	// patientUntil is how long after created CatchUp stops waiting for a quorum that is connected, or 0.
	patientUntil atomic.Int64

	fetching chan struct{} // a semaphore: rejected clients must not flood the placement leader
	fetches  atomic.Uint64 // how many have begun

	// These are guarded by fetching.
	fetchAt time.Time // when the next fetch may begin
	fetched uint64    // the number of the last successful one
	asOf    time.Time // closed has all settings that were stored before then
}

// Deps are all required.
type Deps struct {
	// Fetch reads the cluster's settings linearizably.
	Fetch func(context.Context) (map[string][]byte, error)
	// ReachesQuorum reports whether this node hears from a majority of the placement voters.
	ReachesQuorum func() bool
	// Save stores a value on this node, and Saved is the last one of an earlier process, if any.
	Save  func([]byte)
	Saved []byte
	// Changed is called when the closed spans have changed. It must end or hold the watches that Reads rejects.
	Changed func()
}

// closures is an immutable copy of the settings.
type closures struct {
	settings map[string][]byte
	all      []closure
	// inherited settings are those of an earlier process. They hide a copy while the node has no quorum, but admit no write.
	inherited bool
	next      atomic.Pointer[closures] // which have replaced these
}

type closure struct {
	setting string
	Fence
	moved   bool // the keys have left this cluster; otherwise they are arriving
	partial bool // the adoption has a PartialSetting
}

func (c *closure) parse(setting string, value []byte) (ok bool) {
	if c.setting, c.moved = setting, strings.HasPrefix(setting, FenceSetting); c.moved {
		return json.Unmarshal(value, &c.Fence) == nil
	}
	return strings.HasPrefix(setting, ClosedSetting) && json.Unmarshal(value, &c.Spans) == nil
}

func (c *closure) adoption() string { return strings.TrimPrefix(c.setting, ClosedSetting) }

func (c *closure) covers(request any) bool {
	return slices.ContainsFunc(c.Spans, func(s Span) bool { return writes(request, s) })
}

// New returns a gate that has yet to learn the settings.
func New(deps Deps) *Gate {
	var settings map[string][]byte
	_ = json.Unmarshal(deps.Saved, &settings) // empty until the first adoption
	g := &Gate{deps: deps, created: time.Now(), fetching: make(chan struct{}, 1)}
	g.closed.Store(&closures{settings: settings, all: parse(settings), inherited: true})
	return g
}

// Update takes the settings from the reply to a report that was sent at a time. A deposed leader may have sent them, so
// only a fetch opens a span.
func (g *Gate) Update(records []*pontoonpb.SettingRecord, sent time.Time) {
	if g == nil {
		return
	}
	settings := map[string][]byte{}
	for _, r := range records {
		settings[r.Name] = r.Value
	}
	ctx, cancel := context.WithTimeout(context.Background(), updateTimeout)
	defer cancel()
	if g.lock(ctx) != nil {
		return
	}
	defer g.unlock()
	known := g.closed.Load()
	switch {
	case sent.Before(g.asOf):
	case !g.recent(), // the node may have missed the leader's deposal, or confirmed a fence in its previous process
		lacksAny(settings, known.settings):
		_ = g.fetch(ctx) // until one succeeds, requests fetch too
	default:
		g.replace(settings, sent)
	}
}

func lacksAny(settings, known map[string][]byte) bool {
	for name, value := range known {
		if !bytes.Equal(settings[name], value) {
			return true
		}
	}
	return false
}

func (g *Gate) lock(ctx context.Context) error {
	select {
	case g.fetching <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (g *Gate) unlock() { <-g.fetching }

// fetch needs the semaphore.
func (g *Gate) fetch(ctx context.Context) error {
	if !clock.Sleep(ctx, time.Until(g.fetchAt)) {
		return ctx.Err()
	}
	began := time.Now()
	g.fetchAt = began.Add(fetchInterval)
	number := g.fetches.Add(1)
	settings, err := g.deps.Fetch(ctx)
	if err != nil {
		return err
	}
	g.fetched = number
	g.replace(settings, began)
	return nil
}

// replace needs the semaphore. The settings count as recent only once the watches have been checked against them.
func (g *Gate) replace(settings map[string][]byte, asOf time.Time) {
	settings = maps.Clone(settings)
	maps.DeleteFunc(settings, func(_ string, value []byte) bool { return len(value) == 0 })
	known := g.closed.Load()
	changed := !maps.EqualFunc(settings, known.settings, bytes.Equal)
	if changed || known.inherited {
		next := &closures{settings: settings, all: parse(settings)}
		known.next.Store(next)
		g.closed.Store(next)
		g.deps.Changed()
	}
	if changed {
		value, _ := json.Marshal(settings) // plain data
		g.deps.Save(value)
	}
	g.asOf = asOf
	g.patientUntil.Store(0)
	g.expires.Store(int64(asOf.Sub(g.created) + RecentFor))
}

func (g *Gate) known() []closure {
	if g == nil {
		return nil
	}
	return g.closed.Load().all
}

// Adopting reports whether this cluster is known to be the destination of an adoption that is not cut.
func (g *Gate) Adopting() bool {
	return slices.ContainsFunc(g.known(), func(c closure) bool { return !c.moved })
}

func parse(settings map[string][]byte) (closed []closure) {
	for setting, value := range settings {
		var c closure
		if strings.HasPrefix(setting, PartialSetting) || !c.parse(setting, value) {
			continue
		}
		c.partial = len(settings[PartialSetting+c.adoption()]) > 0
		closed = append(closed, c)
	}
	return closed
}

// AdmitNow reports whether a request is known to touch no closed key. Otherwise the caller must use Admit.
func (g *Gate) AdmitNow(request any) bool {
	if g == nil {
		return true
	}
	if readsKeys(request) && !g.recent() {
		return false
	}
	closed := g.closed.Load()
	if closed.inherited && writes(request, Span{}) {
		return false
	}
	return checkWrites(closed.all, request) == nil && !slices.ContainsFunc(closed.all, func(c closure) bool { return c.hides(request, Tenant) })
}

// Admit returns an error if a request may write or read a closed key, according to settings that were fetched after
// the call.
func (g *Gate) Admit(ctx context.Context, request any, by Reader) error {
	if ctx.Value(inSeries{}) != nil {
		return nil
	}
	switch rejected := g.check(request, by) != nil; {
	case !rejected && g.recent():
		return nil
	case !isSerializable(request):
		if err := g.Refresh(ctx); err != nil {
			return err
		}
	case rejected:
		g.tryRefresh(ctx)
	default:
		g.CatchUp(ctx)
	}
	return cmp.Or(ctx.Err(), g.check(request, by))
}

func (g *Gate) check(request any, by Reader) error {
	closed := g.known()
	return cmp.Or(checkWrites(closed, request), checkReads(closed, request, by))
}

// Refresh returns once the gate enforces all settings that were stored before the call.
func (g *Gate) Refresh(ctx context.Context) error {
	before := g.fetches.Load()
	if err := g.lock(ctx); err != nil {
		return err
	}
	defer g.unlock()
	if g.fetched > before {
		return nil
	}
	return g.fetch(ctx)
}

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

func checkWrites(closed []closure, request any) error {
	for _, c := range closed {
		switch {
		case !c.covers(request):
		case c.moved:
			return status.Errorf(codes.FailedPrecondition,
				"pontoon: the key has moved to another cluster, and is read-only here until `%s`", ReopenCommand(c.setting))
		case !FromAdopter(request):
			return status.Errorf(codes.FailedPrecondition,
				"pontoon: the key is being adopted, and is read-only until `pontoon adopt cut %s`", c.adoption())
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
		return r != nil && s.touches(r.Key, r.RangeEnd)
	case *pb.TxnRequest:
		in := func(op *pb.RequestOp) bool {
			return writes(op.GetRequestPut(), s) || writes(op.GetRequestDeleteRange(), s) || writes(op.GetRequestTxn(), s)
		}
		return slices.ContainsFunc(r.GetSuccess(), in) || slices.ContainsFunc(r.GetFailure(), in)
	}
	return false
}

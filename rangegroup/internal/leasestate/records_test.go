package leasestate

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

// world is the environment of the tables, in virtual time.
type world struct {
	Queue
	Service

	now       time.Duration
	paused    bool
	expired   map[int64]bool
	queued    []*Request
	registers []func(pontoonpb.LeaseState, uint64, error)
}

func (w *world) deps() *Deps { return &Deps{Queue: w, Worker: w, Clock: w, Service: w} }

func (w *world) Descriptor() *ids.Descriptor                                   { return &ids.Descriptor{ID: 3, Span: ids.UserSpace} }
func (w *world) Cover(ids.Span) ids.Span                                       { return ids.UserSpace }
func (w *world) Paused() bool                                                  { return w.paused }
func (w *world) Post(f func())                                                 { f() }
func (w *world) Turn(time.Duration)                                            {}
func (w *world) Now() time.Time                                                { return time.Unix(1, 0).Add(w.now) }
func (w *world) Monotonic() time.Duration                                      { return w.now }
func (w *world) After(time.Duration, func())                                   {}
func (w *world) CheckpointInterval() time.Duration                             { return 0 }
func (w *world) Expired(_ ids.RangeID, id int64, _ uint64, _ leaseowner.Owner) { w.expired[id] = true }
func (w *world) Push(r *Request)                                               { w.queued = append(w.queued, r) }

func (w *world) PushInternal(op proto.Message) *Request {
	w.Push(&Request{Op: op})
	return w.queued[len(w.queued)-1]
}

func (w *world) Register(_ int64, _ ids.Span, done func(pontoonpb.LeaseState, uint64, error)) {
	w.registers = append(w.registers, done)
}

// TestExpiryModel grants, renews and ages leases. Each expires exactly when its TTL has run out, not counting the
// time in which the range was paused. An undone grant leaves nothing behind.
func TestExpiryModel(t *testing.T) {
	for seed := range uint64(50) {
		rng, w := rand.New(rand.NewPCG(seed, 0)), &world{expired: map[int64]bool{}}
		table, left := NewRecords(w.deps(), 2, 1), map[int64]time.Duration{}
		evaluate := func(op proto.Message) *Step {
			s, err := table.Evaluate(op)
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		for range 200 {
			table.Confirm()
			table.Tick()
			for id, d := range left {
				if w.expired[id] != (d <= 0) || table.Len() != len(left) {
					t.Fatalf("seed %d: %d leases, expired %v; want %v", seed, table.Len(), w.expired, left)
				}
			}
			id := 1 + rng.Int64N(8)
			ttl := time.Duration(id) * time.Second
			switch _, exists := left[id]; rng.IntN(5) {
			case 0:
				if s := evaluate(&pontoonpb.GrantLeaseRequest{Id: id, Incarnation: 1, Ttl: id}); rng.IntN(2) == 0 {
					table.Undo(s)
				} else if !exists {
					left[id] = ttl
				}
			case 1:
				if evaluate(&pontoonpb.RenewLeasesRequest{Ids: []int64{id}}); left[id] > 0 {
					left[id] = ttl
				}
			case 2:
				w.paused = rng.IntN(4) == 0
			default:
				passed := time.Duration(1+rng.IntN(4)) * probeInterval
				if w.now += passed; !w.paused {
					for id := range left {
						left[id] -= passed
					}
				}
			}
		}
	}
}

func TestLateShorteningGrantsNothing(t *testing.T) {
	table := NewRecords((&world{}).deps(), 2, 1)
	s, err := table.Evaluate(&pontoonpb.GrantLeaseRequest{Id: 7, Incarnation: 1, Ttl: 60, ShortenOnly: true})
	if err != nil || s.Entry || table.Len() != 0 {
		t.Errorf("got %+v, %v and %d leases, expected no change", s, err, table.Len())
	}
}

// TestRevocationVoidsRegistration lets a revocation pass at each stage of a registration.
func TestRevocationVoidsRegistration(t *testing.T) {
	for _, stage := range []string{"never", "in flight", "queued", "undone"} {
		w, c := &world{}, prometheus.NewCounter(prometheus.CounterOpts{Name: "test"})
		leases := NewAttachments(w, nil)
		waits, put := NewWaits(w.deps(), leases, c, c), &Request{}
		reach := func(s string) {
			if s == stage {
				waits.Void(7)
			}
		}
		waits.Add(put, []int64{7}, ids.UserSpace)
		reach("in flight")
		w.registers[0](pontoonpb.LeaseState_LEASE_ALIVE, 1, nil)
		if stage == "in flight" {
			if len(w.queued) != 0 || len(w.registers) != 2 {
				t.Errorf("%s: %d requests queued after %d registrations", stage, len(w.queued), len(w.registers))
			}
			continue
		}
		if len(w.queued) != 2 || w.queued[1] != put {
			t.Fatalf("%s: the put is not queued behind its registration", stage)
		}
		attach, op := w.queued[0], w.queued[0].Op.(*pontoonpb.AttachRequest)
		reach("queued")
		if g := waits.Attach(attach, op); g != nil {
			waits.UndoAttach(attach, g)
			reach("undone")
			waits.Attach(attach, op)
		}
		if got := leases.Registered(7, ids.UserSpace) != nil; got != (stage == "never") || !waits.Quiet() {
			t.Errorf("%s: registered: %v, quiet: %v", stage, got, waits.Quiet())
		}
	}
}

package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// guardedWatch watches everything at one node, as a user whose role comes and goes.
type guardedWatch struct {
	c   *Cluster
	i   int
	ctx context.Context
	// barred is a revision after the last revocation; 0: the role is there, or about to be.
	barred *atomic.Int64

	next  int64
	got   []string // the events, in order
	ended int      // how often the watch was canceled
}

// run watches until the context ends. It begins again when the watch is canceled.
func (w *guardedWatch) run() {
	for w.ctx.Err() == nil {
		s, err := w.c.Node(w.i).Watch(w.ctx)
		if err == nil {
			w.session(s)
			s.Close()
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (w *guardedWatch) session(s *WatchStream) {
	create := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: w.next}
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	for {
		select {
		case r := <-s.Responses:
			if r.Canceled {
				if !r.Created {
					w.ended++
				}
				if !strings.Contains(r.CancelReason, rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied)) {
					w.c.t.Errorf("node %d: canceled with %v", w.i, r)
				}
				return
			}
			for _, e := range r.Events {
				rev := e.Kv.ModRevision
				if barred := w.barred.Load(); barred > 0 && rev >= barred {
					w.c.t.Errorf("node %d: revision %d came, revoked before %d", w.i, rev, barred)
				}
				w.got = append(w.got, fmt.Sprintf("%d %s", rev, e.Kv.Key))
				w.next = rev + 1
			}
		case <-s.Gone():
			return
		case <-s.Done():
			return
		}
	}
}

// TestRevokedWatches takes a user's role away and gives it another, while the user watches at all nodes, and
// ranges change. After a revocation was answered, no watcher gets a later revision. If the user has a role
// again within a few seconds, the watches go on. In the end each has got every event once, in order.
//
//longtest:costly
func TestRevokedWatches(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		opt := Options{Seed: seed, Nodes: 3, Splits: 3, Policy: node.LeadersSpread}
		opt.Configure = func(_ int, cfg *node.Config) { cfg.BcryptCost = 4 }
		c := New(t, opt)
		user := c.addWorkers(1)[0]
		put := func(rng *rand.Rand) (revision int64) {
			ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 10*time.Second)
			defer cancel()
			req := &pb.PutRequest{Key: []byte(Key(rng.IntN(Keys)))}
			r, err := call(ctx, c.Node(1+rng.IntN(c.Size())), func(
				ctx context.Context, n *node.Node,
			) (*pb.PutResponse, error) {
				return n.KV().Put(ctx, req)
			})
			if err != nil {
				return 0
			}
			return r.Header.Revision
		}
		rng := rand.New(rand.NewPCG(seed, 0))
		first := put(rng)
		var barred, never atomic.Int64
		var readers, writers sync.WaitGroup
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		token := metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.TokenFieldNameGRPC, user.token))
		watches := []*guardedWatch{{c: c, i: 1, ctx: auth.AsNode(ctx), barred: &never, next: first}}
		for i := range c.Size() {
			watches = append(watches, &guardedWatch{c: c, i: 1 + i, ctx: token, barred: &barred, next: first})
		}
		for _, w := range watches {
			readers.Go(w.run)
		}
		stop := make(chan struct{})
		for i := range 3 {
			rng := rand.New(rand.NewPCG(seed, uint64(i+1)))
			writers.Go(func() {
				for {
					select {
					case <-stop:
						return
					case <-time.After(time.Duration(rng.Int64N(int64(20 * time.Millisecond)))):
						put(rng)
					}
				}
			})
		}
		writers.Go(func() {
			for i := range 12 {
				user.setRole(c, rng.IntN(3), false)
				barred.Store(put(rng))
				without := time.Duration(rng.Int64N(int64(4 * time.Second)))
				if i%4 == 3 {
					without = 7 * time.Second
				}
				time.Sleep(without)
				barred.Store(0)
				user.setRole(c, rng.IntN(3), true)
				time.Sleep(time.Duration(rng.Int64N(int64(time.Second))))
			}
			close(stop)
		})
		for open := true; open; {
			c.Nemesis(2*time.Second, Transfers|Splits|Merges)
			select {
			case <-stop:
				open = false
			default:
			}
		}
		writers.Wait()
		time.Sleep(10 * time.Second)
		cancel()
		readers.Wait()
		want := watches[0].got
		for _, w := range watches[1:] {
			if !slices.Equal(w.got, want) {
				t.Errorf("seed %d: node %d: %d events instead of %d", seed, w.i, len(w.got), len(want))
			}
			if w.ended != 3 {
				t.Errorf("seed %d: node %d: the watch was canceled %d times instead of 3", seed, w.i, w.ended)
			}
		}
		t.Logf("%d events", len(want))
	})
}

type noAuthNotices struct{ node.PeerTransport }

func (n noAuthNotices) Handle(m transport.Method, h transport.Handler) {
	if m != transport.MethodAuthNotice {
		n.PeerTransport.Handle(m, h)
	}
}

// A node that is not told of a revocation still applies later writes. It must hold them until the user has a role again.
func TestWatchOnNodeThatMissesRevocation(t *testing.T) { seeds(t, missRevocations) }

func missRevocations(t *testing.T, seed uint64) {
	c := New(t, Options{Seed: seed, Nodes: 3, Splits: -1, Configure: func(_ int, cfg *node.Config) {
		cfg.BcryptCost = 4
		newTransport := cfg.Transport
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			t, err := newTransport(p)
			return noAuthNotices{t}, err
		}
	}})
	user := c.addWorkers(1)[0]
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var barred atomic.Int64
	var readers sync.WaitGroup
	var watches []*guardedWatch
	for _, n := range c.all() {
		w := &guardedWatch{c: c, i: n.index, ctx: withToken(ctx, user.token), barred: &barred}
		watches = append(watches, w)
		readers.Go(w.run)
	}
	const rounds, settle = 5, 330 * time.Millisecond
	time.Sleep(settle)
	for range rounds {
		user.setRole(c, 0, false)
		barred.Store(1)
		c.must(errorOf(call(auth.AsNode(ctx), c.Node(1), func(ctx context.Context, n *node.Node) (*pb.PutResponse, error) {
			return n.KV().Put(ctx, &pb.PutRequest{Key: []byte("k")})
		})))
		time.Sleep(settle)
		barred.Store(0)
		user.setRole(c, 0, true)
		time.Sleep(2 * time.Second) // until idle nodes have asked the sequencer
	}
	cancel()
	readers.Wait()
	for _, w := range watches {
		if len(w.got) != rounds {
			t.Errorf("node %d has sent %v, expected %d events", w.i, w.got, rounds)
		}
	}
}

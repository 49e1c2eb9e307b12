package kvdiff

import (
	"flag"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/auth"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var (
	authWatchSeedsFlag = flag.Int("kvdiff.authwatch.seeds", 3, "how many runs with users and watches, each with the next seed")
	authWatchOpsFlag   = flag.Int("kvdiff.authwatch.ops", 500, "number of requests in each")
)

// TestWatchesWithAuth is TestWatchesAsEtcd beside the requests of TestAuthAsEtcd: each stream belongs to a client with a
// token or without. Watches that are not permitted must be refused with the same reason, and the stream goes on. What
// happens to users must not disturb watchers that stay permitted.
//
// etcd goes on sending events to a watcher that is not permitted any more, and Pontoon does not. So when this happens,
// the stream is closed.
func TestWatchesWithAuth(t *testing.T) {
	t.Parallel()
	first := *seedFlag
	if first == 0 {
		first = longtest.NextSeed(t)
	}
	t.Logf("-kvdiff.seed=%d", first)
	for k := range runs(*authWatchSeedsFlag) {
		seed := first + uint64(k)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			u := newUsers(t, seed, false)
			w := &watchRun{run: u.run, strict: seed%2 == 0}
			w.do(*authWatchOpsFlag)
			t.Logf("seed %d: auth was turned on %d times, auth revision %d, %d streams closed because of a lost permission",
				seed, u.turnedOn, u.etcd.Server.AuthStore().Revision(), w.lost)
		})
	}
}

// requestByUser sends a request of any client, which may change what watchers are permitted.
func (w *watchRun) requestByUser(i int) {
	w.sync()
	req := w.users.next()
	if _, compacts := req.(*pb.CompactionRequest); compacts {
		w.settle()
	}
	w.step(i, req)
	for _, p := range slices.Clone(w.streams) {
		if w.permitted(p) {
			continue
		}
		p.etcd.cancel()
		p.ours.cancel()
		<-p.etcd.ended
		<-p.ours.ended
		w.streams = slices.DeleteFunc(w.streams, func(o *watchPair) bool { return o == p })
		w.open()
		w.lost++
	}
}

// permitted reports whether all watchers of a stream are permitted, and its token is not over.
func (w *watchRun) permitted(p *watchPair) bool {
	if !w.users.enabled() {
		return true
	}
	name := ""
	if p.by.token != nil {
		if p.by.over {
			return false
		}
		name = p.by.user
	}
	store := w.etcd.Server.AuthStore()
	for _, x := range p.watchers {
		if store.IsRangePermitted(&auth.AuthInfo{Username: name, Revision: store.Revision()}, x.req.Key, x.req.RangeEnd) != nil {
			return false
		}
	}
	return true
}

// openByUser opens the streams of a pair as any client.
func (w *watchRun) openByUser(p *watchPair) {
	p.by = w.users.caller(&pb.WatchRequest{})
	for p.by.token != nil && p.by.over {
		p.by = w.users.caller(&pb.WatchRequest{})
	}
	open := func(side int) *watchSide {
		return openWatch(w.t, &watchOver{client: w.users.clientOf(side, p.node), by: p.by, side: side})
	}
	if w.previous != nil {
		p.etcd = open(previousSide)
	} else {
		p.etcd = open(etcdSide)
	}
	p.ours = open(pontoonSide)
}

// watchOver is a Watch service that is called over a connection, with a token.
type watchOver struct {
	pb.UnimplementedWatchServer
	client *embedded.Client
	by     caller
	side   int
}

// Watch implements etcdserverpb.WatchServer.
func (o *watchOver) Watch(s pb.Watch_WatchServer) error {
	stream, err := pb.NewWatchClient(o.client).Watch(o.by.sign(s.Context(), o.side))
	if err != nil {
		return err
	}
	go func() { // until the context ends
		for {
			r, err := s.Recv()
			if err != nil || stream.Send(r) != nil {
				return
			}
		}
	}()
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		if err := s.Send(r); err != nil {
			return err
		}
	}
}

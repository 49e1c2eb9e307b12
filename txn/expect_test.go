package txn

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// race makes the ranges of a world report failed comparisons, whatever their state is.
type race struct {
	resp        *pb.TxnResponse // what ReadTxn answers; nil: that the transaction would write
	err         error
	slow        bool // ReadTxn takes all the time that it gets
	told, reads atomic.Int32
	compared    atomic.Int32 // comparisons that came with a Prepare
}

func (c *race) lost(p *pontoonpb.PrepareRequest, reply proto.Message) bool {
	if c == nil || len(p.Expect) == 0 {
		return false
	}
	c.told.Add(1)
	c.compared.Add(int32(len(p.Expect)))
	*reply.(*pontoonpb.PrepareReply) = pontoonpb.PrepareReply{Refused: true, Unmet: true}
	return true
}

func (c *race) read(ctx context.Context) (*pb.TxnResponse, bool, error) {
	if c == nil {
		return nil, false, nil
	}
	if c.reads.Add(1); c.slow {
		<-ctx.Done()
		return nil, false, ctx.Err()
	}
	return c.resp, c.resp != nil, c.err
}

// swapBoth writes to both ranges if a key of the first has never been written.
func swapBoth() *pb.TxnRequest {
	r := putBoth("1")
	r.Compare = []*pb.Compare{{Key: []byte("b"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{}}}
	r.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("b")}}}}
	return r
}

// A transaction whose comparison fails is answered by a read at one revision, and leaves no lock.
func TestUnmet(t *testing.T) {
	for name, c := range map[string]*race{
		"read":    {resp: &pb.TxnResponse{Header: &pb.ResponseHeader{Revision: 7}}},
		"refused": {err: rpctypes.ErrGRPCCompacted},
	} {
		t.Run(name, func(t *testing.T) {
			quiet(t, nil, func(t *testing.T, w *world) {
				w.race = c
				resp, err := execute(t.Context(), w, 1, swapBoth())
				if resp != c.resp || !errors.Is(err, c.err) {
					t.Errorf("got %v, %v", resp, err)
				}
				time.Sleep(100 * time.Millisecond) // until the other range has been told
				w.mu.Lock()
				defer w.mu.Unlock()
				if len(w.locks)+len(w.history)+len(w.outcomes) > 0 || c.told.Load() != 1 || c.reads.Load() != 1 || c.compared.Load() != 1 {
					t.Errorf("%d locks, %d events, %d outcomes; told %d times, read %d times, %d comparisons", len(w.locks), len(w.history),
						len(w.outcomes), c.told.Load(), c.reads.Load(), c.compared.Load())
				}
			})
		})
	}
}

// A range may report a failed comparison although the read finds that the transaction would write, or fails.
// Then the transaction locks and decides. It does not alternate between the two until its time is up.
func TestUnmetByChance(t *testing.T) {
	for name, c := range map[string]*race{"would write": {}, "unreadable": {err: &ids.UnavailableError{}}, "slow": {slow: true}} {
		t.Run(name, func(t *testing.T) {
			quiet(t, nil, func(t *testing.T, w *world) {
				w.race = c
				resp, err := execute(t.Context(), w, 1, swapBoth())
				if err != nil || !resp.Succeeded {
					t.Errorf("%v, %v", resp, err)
				}
				if n := c.told.Load(); n != 1 {
					t.Errorf("it was told %d times that it compares in vain", n)
				}
				time.Sleep(100 * time.Millisecond)
				w.mu.Lock()
				defer w.mu.Unlock()
				if len(w.history) != 2 {
					t.Errorf("%d events", len(w.history))
				}
			})
		})
	}
}

// Only comparisons of single keys are made beforehand, and only if nothing is written unless all of them
// hold.
func TestExpectations(t *testing.T) {
	both := swapBoth()
	both.Compare = append(both.Compare, &pb.Compare{Key: []byte("a"), RangeEnd: []byte("z"), Target: pb.Compare_VERSION})
	if got := expectations(both); len(got) != 1 || string(got[0].key) != "\x02b" {
		t.Errorf("a key and a range: %v", got)
	}
	nested := swapBoth()
	nested.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: putBoth("2")}}}
	for what, r := range map[string]proto.Message{
		"nothing compared": putBoth("1"), "a write in the other branch": nested,
		"a delete": &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("z")},
	} {
		if got := expectations(r); len(got) > 0 {
			t.Errorf("%s: %v", what, got)
		}
	}
}

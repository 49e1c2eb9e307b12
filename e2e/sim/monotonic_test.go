package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// What never goes back in etcd: the term, and the state that one member shows.

func statusOf(t *testing.T, c *Cluster, i int) *pb.StatusResponse {
	t.Helper()
	s, err := c.Node(i).Process().Maintenance().Status(t.Context(), &pb.StatusRequest{})
	c.must(err)
	return s
}

// joinedChunks collects a RangeStream into one response.
type joinedChunks struct {
	grpc.ServerStream
	ctx  context.Context
	resp pb.RangeResponse
}

func (j *joinedChunks) Context() context.Context { return j.ctx }

func (j *joinedChunks) Send(r *pb.RangeStreamResponse) error {
	j.resp.Kvs, j.resp.Header = append(j.resp.Kvs, r.RangeResponse.Kvs...), r.RangeResponse.Header
	return nil
}

// readSerializable reads a key through a node, in one of the forms that a serializable read can have.
func readSerializable(ctx context.Context, n *Node, rng *rand.Rand, key string, rev int64) (*pb.RangeResponse, error) {
	req := &pb.RangeRequest{Key: []byte(key), Serializable: true, Revision: rev * rng.Int64N(2)}
	if rng.IntN(3) == 0 {
		req.RangeEnd = []byte{0}
	}
	switch rng.IntN(4) {
	case 0:
		out := &joinedChunks{ctx: ctx}
		return &out.resp, n.Process().KV().RangeStream(req, out)
	case 1:
		resp, err := n.KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: req}}}})
		if err != nil {
			return nil, err
		}
		return &pb.RangeResponse{Header: resp.Header, Kvs: resp.Responses[0].GetResponseRange().Kvs}, nil
	}
	return n.KV().Range(ctx, req)
}

// TestSerializableReadsIncludeWhatWasReported: a node reports a revision in some way, and then a leader stalls, for
// less or more than an election timeout. The node's serializable reads include that revision.
func TestSerializableReadsIncludeWhatWasReported(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c, rng := New(t, Options{Seed: seed, Nodes: 5, Policy: node.LeadersSpread}), rand.New(rand.NewPCG(seed, 0))
		for round := range 40 {
			i, other, k := 1+rng.IntN(5), 1+rng.IntN(5), rng.IntN(Keys)
			key, value, how := Key(k), fmt.Sprint(round), rng.IntN(3)
			// This gives the node a claim that is recent, but older than the write.
			_, err := c.Node(i).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(key)})
			c.must(err)
			var rev int64
			switch how {
			case 0:
				rev = mustPut(t, c, i, key, value)
			case 1:
				mustPut(t, c, other, key, value)
				resp, err := c.Node(i).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(Key(rng.IntN(Keys)))})
				c.must(err)
				rev = resp.Header.Revision
			case 2:
				s, err := c.Node(i).Watch(t.Context())
				c.must(err)
				createWatch(t, s, "a", 0)
				mustPut(t, c, other, key, value)
				mustPut(t, c, other, "a", value)
				rev = nextResponse(t, s).Header.Revision
				s.Close()
			}
			stalled, resumed := c.Leader(RangeID(c.RangeOf(k))), make(chan struct{})
			if stalled == i || stalled == 0 {
				stalled = i%5 + 1
			}
			c.Suspend(stalled)
			time.AfterFunc(time.Duration(100+rng.IntN(2000))*time.Millisecond, func() { c.Resume(stalled); close(resumed) })
			got, err := readSerializable(t.Context(), c.Node(i), rng, key, rev)
			<-resumed
			if err != nil || got.Header.Revision < rev || len(got.Kvs) == 0 || string(got.Kvs[0].Value) != value {
				t.Fatalf("round %d, kind %d: node %d reported %d with %s=%s, and then read %v, %v", round, how, i, rev, key, value, got, err)
			}
			time.Sleep(3 * time.Second)
		}
	})
}

// TestSerializableReadsWithoutQuorum: the last node serves each range that has all that the node has shown of it,
// and never a state from before.
func TestSerializableReadsWithoutQuorum(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		for how, name := range []string{"put", "transaction", "watch"} {
			c := New(t, Options{Seed: seed})
			last := c.Sequencer()%3 + 1
			mustPut(t, c, last, Key(0), "settled")
			mustPut(t, c, last, Key(Keys-1), "old")
			s, err := c.Node(last).Watch(t.Context())
			c.must(err)
			time.Sleep(5 * time.Second)
			switch how {
			case 0:
				mustPut(t, c, last, Key(Keys-1), "new")
			case 1:
				put := func(key string) *pb.RequestOp {
					return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte("new")}}}
				}
				_, err := c.Node(last).KV().Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{put(Key(Keys / 2)), put(Key(Keys - 1))}})
				c.must(err)
			case 2:
				createWatch(t, s, Key(Keys-1), 0)
				mustPut(t, c, last%3+1, Key(Keys-1), "new")
				nextResponse(t, s)
			}
			c.Kill(last%3 + 1)
			c.Kill((last+1)%3 + 1)
			s.Close()
			statusOf(t, c, last)
			for key, want := range map[string]string{Key(0): "settled", Key(Keys - 1): "new"} {
				got, err := c.Node(last).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(key), Serializable: true})
				if err != nil && want == "settled" || err == nil && (len(got.Kvs) != 1 || string(got.Kvs[0].Value) != want) {
					t.Errorf("after a %s, %s: %v, %v; want %s", name, key, got, err, want)
				}
			}
			c.Close()
		}
	})
}

// TestSurvivorServesOtherKeys: a node has acknowledged writes that its replica lacks when it loses its peers. It serves
// all keys of that range but theirs.
func TestSurvivorServesOtherKeys(t *testing.T) {
	for name, lose := range map[string]func(*Cluster, int){"killed": (*Cluster).Kill, "frozen": (*Cluster).Suspend} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				const config, put, deleted, inTxn = "config/color", "beat", "deleted", "in-txn"
				c := newFailoverCluster(t, seed, 3, 3)
				leader := c.Sequencer()
				last, other := leader%3+1, (leader+1)%3+1
				c.Transfer(RangeID(0), leader)
				for _, key := range []string{config, put, deleted, inTxn} {
					mustPut(t, c, last, key, "old")
				}
				time.Sleep(time.Second)

				c.net.MuteRange(c.Node(leader).id, c.Node(last).id, RangeID(0))
				kv := c.Node(last).KV()
				mustPut(t, c, last, put, "new")
				_, err := kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("d"), RangeEnd: []byte("e")})
				c.must(err)
				write := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(inTxn), Value: []byte("new")}}
				_, err = kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{{Request: write}}})
				c.must(err)
				lose(c, leader)
				lose(c, other)

				for _, req := range []*pb.RangeRequest{{Key: []byte(config)}, {Key: []byte("config/"), RangeEnd: []byte("config0")}} {
					req.Serializable = true
					if got, err := kv.Range(t.Context(), req); len(got.GetKvs()) != 1 {
						t.Errorf("%v: %v, %v", req, got, err)
					}
				}
				for _, req := range []*pb.RangeRequest{
					{Key: []byte(put)}, {Key: []byte(deleted)}, {Key: []byte(inTxn)}, {Key: []byte("a"), RangeEnd: []byte("d")},
				} {
					req.Serializable = true
					if got, err := kv.Range(t.Context(), req); err == nil {
						t.Errorf("%v is served without the node's own write: %v", req, got)
					}
				}
				c.Heal()
			})
		})
	}
}

// TestTermNeverFalls: once any node has reported a term, no node answers a read with a lower one, whether it has a
// replica of the placement group or not. Nor does the index in a node's status fall.
func TestTermNeverFalls(t *testing.T) {
	const nodes = 7
	for _, proof := range []node.SequencerProof{node.ProofQuorum, node.ProofLease} {
		t.Run(fmt.Sprint(proof), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c, rng := New(t, Options{Seed: seed, Nodes: nodes, Proof: proof}), rand.New(rand.NewPCG(seed, 0))
				first := statusOf(t, c, 1).RaftTerm
				term, indexes := first, map[int]uint64{}
				for round := range 12 {
					i, sequencer := 1+rng.IntN(nodes), c.Sequencer()
					switch round % 3 {
					case 0:
						_ = c.Node(sequencer).Process().MoveLeader(t.Context(), c.Node(i).ID()) // it may have no replica
					case 1:
						c.Kill(sequencer)
						otherSequencer(c, sequencer)
						i = sequencer
						c.Restart(i)
					case 2:
						c.PowerOff(i)
						c.Restart(i)
					}
					<-c.Node(i).Process().Ready()
					for _, i := range append([]int{i - 1}, rng.Perm(nodes)...) {
						c.Eventually(ProgressWithin, "a read", func() error {
							got, err := c.Node(i+1).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(Key(rng.IntN(Keys)))})
							if err == nil && got.Header.RaftTerm < term {
								t.Fatalf("round %d: node %d has term %d after %d", round, i+1, got.Header.RaftTerm, term)
							}
							term = max(term, got.GetHeader().GetRaftTerm())
							return err
						})
					}
					time.Sleep(3 * time.Second)
					for i := 1; i <= nodes; i++ {
						index := statusOf(t, c, i).RaftIndex
						if index < indexes[i] {
							t.Fatalf("round %d: node %d has index %d after %d", round, i, index, indexes[i])
						}
						indexes[i] = index
					}
				}
				if term < first+4 {
					t.Errorf("four elections raised the term from %d to only %d", first, term)
				}
			})
		})
	}
}

// TestIdleNodesLearnOfCompactions: a few round trips after a compaction, all nodes refuse the compacted history.
func TestIdleNodesLearnOfCompactions(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 7})
		for i := 1; i <= c.Size(); i++ {
			rev := mustPut(t, c, 1, Key(0), "1")
			mustPut(t, c, i, Key(0), "2")
			read := &pb.RangeRequest{Key: []byte(Key(0)), Serializable: true, Revision: rev}
			_, err := c.Node(i).KV().Range(t.Context(), read)
			c.must(err)
			_, err = c.Node(1).KV().Compact(t.Context(), &pb.CompactionRequest{Revision: rev + 1})
			c.must(err)
			time.Sleep(40 * time.Millisecond)
			s, err := c.Node(i).Watch(t.Context())
			c.must(err)
			if _, err := c.Node(i).KV().Range(t.Context(), read); !errors.Is(err, rpctypes.ErrGRPCCompacted) {
				t.Errorf("a read on node %d: %v", i, err)
			}
			createWatch(t, s, Key(0), rev)
			if r := nextResponse(t, s); r.CompactRevision != rev+1 {
				t.Errorf("a watch on node %d: %v", i, r)
			}
			s.Close()
		}
	})
}

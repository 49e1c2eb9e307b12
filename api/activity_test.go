package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// fakeLocks are the locks in the ranges that a node leads.
type fakeLocks []rangegroup.Held

func (l fakeLocks) Held(context.Context, time.Duration) ([]rangegroup.Held, int) {
	return l, len(l) - 1
}
func (fakeLocks) Outlook(h *rangegroup.Held) string { return fmt.Sprint("ends after ", h.Age) }

// fakeProcess is the process of a node.
type fakeProcess struct{ node ids.NodeID }

func (p fakeProcess) Log(r *pontoonpb.NodeLogRequest) (*pontoonpb.NodeLogResponse, error) {
	if r.Level == "loud" {
		return nil, errors.New("loud is no level")
	}
	return &pontoonpb.NodeLogResponse{Level: r.Level, Usual: fmt.Sprint("of n", p.node)}, nil
}

func (p fakeProcess) Parts() []*pontoonpb.DebugPart { return []*pontoonpb.DebugPart{{Name: "part"}} }

func (p fakeProcess) Part(_ context.Context, name string) ([]byte, error) {
	return fmt.Appendf(nil, "%s of n%d", name, p.node), nil
}

// withNodes runs f on a cluster of four nodes with the names n1 to n4. n3 responds with an error, and n4 does not
// answer.
func withNodes(t *testing.T, f func(t *testing.T, c *fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 4, "m")
		defer c.close()
		for id, n := range c.nodes {
			n.Open(
				router.Config{
					SlowRequest: 100 * time.Millisecond,
					Caller: func(context.Context) (string, string) {
						return "10.0.0.7:1", "alice"
					},
				},
			)
			held := fakeLocks{{Waiting: int(id)}}
			held[0].Range, held[0].Age = 3, time.Duration(id)*time.Second
			held[0].Anchor = ids.UserKey([]byte("z"))
			held[0].Spans = []ids.Span{ids.UserSpan([]byte("a"), nil)}
			held[0].Attempt = ids.Attempt{Node: id, Seq: 5, Number: 1}
			n.deps.Cluster = bookOf{fakeBook{n}, 4}
			n.deps.Locks = held
			n.open(t, Config{})
			handle := clienttest.Handler(n.services.HandleNode)
			switch id {
			case 3:
				handle = func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
					reply(nil, status.Error(codes.Internal, "broken"))
				}
			case 4:
				handle = func(ids.NodeID, []byte, func([]byte, error)) {}
			}
			n.Handlers = map[router.CallKind]clienttest.Handler{router.CallNode: handle}
		}
		f(t, c)
	})
}

// unheard are the errors of a question to all nodes.
const unheard = "[node n3 returned an error: broken node n4 did not respond in time]"

// TestSlow: any node knows the slow requests of all, the newest first, and which nodes have not answered.
func TestSlow(t *testing.T) {
	withNodes(t, func(t *testing.T, c *fakeCluster) {
		c.nodes[1].put(t, "a", "1") // so that reads are above the locks
		for i, key := range []string{"a", "z", "b"} {
			c.LockKey(key, 1, clienttest.Soon(time.Duration(i+2)*100*time.Millisecond))
			c.nodes[ids.NodeID(i%2+1)].get(t, get(key))
		}
		c.nodes[1].get(t, get("quick"))
		begun := time.Now()
		resp, err := c.nodes[2].services.Admin().Slow(t.Context(), &pontoonpb.ActivityRequest{Limit: 2})
		if err != nil || fmt.Sprint(resp.Errors) != unheard || time.Since(begun) > 2*time.Second {
			t.Fatalf("errors %q, %v, after %v", resp.GetErrors(), err, time.Since(begun))
		}
		if len(resp.Requests) != 2 {
			t.Fatalf("%v", resp.Requests)
		}
		r := resp.Requests[0]
		if string(r.Key) != "b" || r.What != "b" || r.Node != 1 || r.Method != "KV/Range" ||
			r.Client != "10.0.0.7:1" || r.User != "alice" || r.TookUs != 400_000 || len(r.Parts) != 1 ||
			r.Parts[0].TookUs != 400_000 || r.Parts[0].RangeId != 3 {
			t.Errorf("%v", r)
		}
		if string(resp.Requests[1].Key) != "z" {
			t.Errorf("then %v", resp.Requests[1])
		}
	})
}

// TestTransactions: the oldest transactions come first, with the range that decides them.
func TestTransactions(t *testing.T) {
	withNodes(t, func(t *testing.T, c *fakeCluster) {
		c.nodes[1].get(t, get("z")) // so that the node knows the ranges
		c.nodes[2].get(t, get("z"))
		resp, err := c.nodes[1].services.Admin().Transactions(t.Context(), &pontoonpb.ActivityRequest{})
		if err != nil || fmt.Sprint(resp.Errors) != unheard || len(resp.Transactions) != 2 {
			t.Fatalf("%v, %v", resp, err)
		}
		r := resp.Transactions[0]
		if r.Node != 2 || r.RangeId != 3 || r.Anchor != 4 || r.AgeMs != 2000 || r.Locks != 1 ||
			r.Waiting != 2 ||
			r.Id != "2/5.1" ||
			string(r.Keys[0]) != "a" ||
			r.State != "ends after 2s" {
			t.Errorf("%v", r)
		}
	})
}

// TestNodeProcess: questions about the process of a node reach that node.
func TestNodeProcess(t *testing.T) {
	withNodes(t, func(t *testing.T, c *fakeCluster) {
		admin := c.nodes[1].services.Admin()
		for node, want := range map[uint64]string{0: "of n1", 1: "of n1", 2: "of n2"} {
			log, err := admin.NodeLog(t.Context(),
				&pontoonpb.NodeLogRequest{Node: node, Level: "debug", ForMs: 1})
			if err != nil || log.Usual != want || log.Level != "debug" {
				t.Errorf("log of %d: %v, %v", node, log, err)
			}
			part, err := admin.NodeDebug(t.Context(), &pontoonpb.NodeDebugRequest{Node: node, Part: "x"})
			if err != nil || string(part.Data) != "x "+want {
				t.Errorf("part of %d: %v, %v", node, part, err)
			}
		}
		if resp, err := admin.NodeDebug(t.Context(), &pontoonpb.NodeDebugRequest{Node: 2}); err != nil ||
			len(resp.Parts) != 1 {
			t.Errorf("parts: %v, %v", resp, err)
		}
		for _, tc := range []struct {
			req  *pontoonpb.NodeLogRequest
			code codes.Code
			text string
		}{
			{&pontoonpb.NodeLogRequest{Level: "debug"}, codes.InvalidArgument, "missing duration"},
			{&pontoonpb.NodeLogRequest{Node: 2, Level: "loud", ForMs: 1}, codes.FailedPrecondition, "loud"},
			{&pontoonpb.NodeLogRequest{Node: 3}, codes.Internal, "broken"},
			{&pontoonpb.NodeLogRequest{Node: 4}, codes.Unavailable, "n4 did not respond in time"},
		} {
			_, err := admin.NodeLog(t.Context(), tc.req)
			if status.Code(err) != tc.code || !strings.Contains(status.Convert(err).Message(), tc.text) {
				t.Errorf("%v: %v", tc.req, err)
			}
		}
	})
}

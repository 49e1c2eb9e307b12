package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ProgressWithin is the longest time after the last fault until a cluster serves every key on every node, in
// virtual time. The longest pause under "Failover" is the 10 s after which an undecided transaction is aborted. The
// rest allows for a few consecutive elections.
const ProgressWithin = 15 * time.Second

// Verdict is the result of Verify.
type Verdict struct {
	Ops, Acked int           // operations in the history; acknowledged mutations of the clients
	Recovery   time.Duration // from the last fault until every node served every range
	Longest    time.Duration // the longest time without an acknowledged write
	Errors     map[string]int
	Revision   int64 // the last revision
	Violations []history.Violation
}

// Verify waits until the cluster serves, after all faults have ended, and stops the clients. It reads the
// state of every revision that was in an answer and is not compacted, from nodes in turn. It reads the newest
// revisions from every node. Then it checks the whole history. Any error fails the test.
func (c *Cluster) Verify(w *Clients) Verdict {
	c.t.Helper()
	v := Verdict{}
	cl := w.client(c.Size() * 1000)
	v.Recovery = c.awaitProgress(cl)
	time.Sleep(time.Second) // so that the history also has requests to the healed cluster
	w.Stop()
	v.Revision = c.replay(cl)
	ops, _ := w.rec.Finish()
	v.Violations = history.Check(ops)
	w.mu.Lock()
	v.Ops, v.Acked, v.Longest, v.Errors = len(ops), w.acked, w.longest, w.errors
	wrong := w.wrong
	w.mu.Unlock()
	for _, text := range wrong {
		c.t.Errorf("seed %d: %s", c.opt.Seed, text)
	}
	if len(v.Violations) > 0 {
		c.t.Errorf("seed %d: %d violations in the history (%s); the first: %v", c.opt.Seed, len(v.Violations),
			dump(ops), v.Violations[0])
	}
	return v
}

// VerifyDense is Verify for a cluster without faults. Revisions also have to rise by one, and no request may
// fail.
func (c *Cluster) VerifyDense(w *Clients) Verdict {
	c.t.Helper()
	v := c.Verify(w)
	ops, _ := w.rec.Finish()
	if found := history.CheckDense(ops, 2); len(found) > 0 {
		c.t.Errorf("seed %d: %v", c.opt.Seed, found[0])
	}
	return v
}

// dump writes a history to a file and returns a message with its name.
func dump(ops []history.Op) string {
	f, err := os.CreateTemp("", "sim-*.jsonl")
	if err != nil {
		return err.Error()
	}
	defer func() { _ = f.Close() }()
	enc := json.NewEncoder(f)
	for _, op := range ops {
		if err := enc.Encode(op); err != nil {
			return err.Error()
		}
	}
	return f.Name()
}

// awaitProgress has every node write and read a key of each range.
func (c *Cluster) awaitProgress(cl *client) time.Duration {
	c.t.Helper()
	began := time.Now()
	for _, n := range c.staying() {
		for i, last := 0, -1; i < Keys; i++ {
			if r := c.RangeOf(i); r != last {
				last = r
				c.Eventually(ProgressWithin-time.Since(began), fmt.Sprintf("seed %d: node %d serves %s", c.opt.Seed, n.index, Key(i)),
					func() error { return cl.roundTrip(n.index, Key(i)) })
			}
		}
	}
	return time.Since(began)
}

// roundTrip puts a key through a node and reads it.
func (cl *client) roundTrip(node int, key string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	cl.node = node
	if err := cl.record(ctx, history.Op{Client: cl.id, Kind: history.Put, Key: key, Value: cl.value()}, cl.put); err != nil {
		return err
	}
	cl.node = node
	return cl.record(ctx, history.Op{Client: cl.id, Kind: history.Read, Key: key}, cl.read)
}

// replayedEverywhere is the number of the newest revisions that are read from every node. Of the older ones,
// every sixteenth is. The others are read from one node each.
const replayedEverywhere = 64

// replay reads the whole history. It returns the last revision.
func (c *Cluster) replay(cl *client) int64 {
	c.t.Helper()
	nodes := c.staying()
	for _, n := range nodes {
		cl.replayAt(n.index, 0, false)
	}
	last := cl.known
	revs := cl.revisions()
	for k, rev := range revs {
		for i, n := range nodes {
			if k >= len(revs)-replayedEverywhere || k%16 == 0 || k%len(nodes) == i {
				cl.replayAt(n.index, rev, true)
			}
		}
	}
	return last
}

// revisions returns, in order, the revisions of all responses and of all unanswered writes that committed,
// unless they are compacted. A read at the latter shows the checker where such a write belongs in the order.
func (cl *client) revisions() (revs []int64) {
	cl.c.t.Helper()
	ops, _ := cl.rec.Finish()
	unanswered := map[string]bool{}
	for _, op := range ops {
		switch {
		case op.Outcome == history.OK:
			revs = append(revs, op.Revision)
		case op.Outcome == history.Unknown && op.Value != "":
			unanswered[op.Value] = true
		}
	}
	for _, n := range cl.c.staying() {
		p := n.Process()
		if p == nil || len(unanswered) == 0 {
			continue
		}
		err := p.Versions(func(kv *mvccpb.KeyValue, _ uint32, _ bool) {
			if unanswered[string(kv.Value)] && kv.ModRevision <= cl.known {
				revs = append(revs, kv.ModRevision)
			}
		})
		if err != nil {
			cl.c.t.Errorf("failed to read the versions of node %d: %v", n.index, err)
		}
	}
	oldest := max(2, cl.compactAsked.Load())
	revs = slices.DeleteFunc(revs, func(rev int64) bool { return rev < oldest })
	slices.Sort(revs)
	return slices.Compact(revs)
}

// replayAt reads everything from one node at one revision. 0 is the current one.
func (cl *client) replayAt(node int, rev int64, serializable bool) {
	cl.c.t.Helper()
	cl.c.Eventually(ProgressWithin, fmt.Sprintf("node %d reads revision %d", node, rev), func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		op := cl.rec.Begin(history.Op{Client: cl.id, Kind: history.Read, Key: keysStart, End: keysEnd, At: rev, Serializable: serializable})
		resp, err := cl.c.Node(node).KV().Range(ctx, &pb.RangeRequest{
			Key: []byte(op.Key), RangeEnd: []byte(op.End), Revision: rev, Serializable: serializable,
		})
		if err != nil {
			return err
		}
		op.Outcome, op.Revision, op.KVs = history.OK, resp.Header.Revision, kvs(resp.Kvs...)
		cl.rec.End(op)
		cl.known = max(cl.known, op.Revision)
		return nil
	})
}

// String returns a summary of a few lines.
func (v Verdict) String() string {
	var errs []string
	for e := range v.Errors {
		errs = append(errs, e)
	}
	slices.Sort(errs)
	sort.SliceStable(errs, func(i, j int) bool { return v.Errors[errs[i]] > v.Errors[errs[j]] })
	var s strings.Builder
	s.WriteString(fmt.Sprintf("%d operations, %d acknowledged mutations, last revision %d, recovered after %v, longest gap %v",
		v.Ops, v.Acked, v.Revision, v.Recovery, v.Longest))
	for i, e := range errs {
		if i == 8 {
			s.WriteString(fmt.Sprintf("\n    and %d kinds of error more", len(errs)-i))
			break
		}
		s.WriteString(fmt.Sprintf("\n    %5d × %s", v.Errors[e], strings.ReplaceAll(e, "\n", " ")))
	}
	return s.String()
}

package kvdiff

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/e2e/peers/requests"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var (
	seedFlag   = flag.Uint64("kvdiff.seed", 0, "the first seed (default: derived from TEST_FIRST_SEED)")
	seedsFlag  = flag.Int("kvdiff.seeds", 4, "how many runs, each with the next seed; as many at once as -parallel says")
	opsFlag    = flag.Int("kvdiff.ops", 6000, "number of requests in each")
	nodesFlag  = flag.Int("kvdiff.nodes", 0, "nodes of the cluster, with up to three replicas (0: one for three seeds of four, else three)")
	splitsFlag = flag.Int("kvdiff.splits", -1, "at how many keys it is cut (-1: 8 to 16)")
)

// patience is how long a request may take: far longer than anything takes where nothing fails.
const patience = 20 * time.Second

// stale is by how many revisions a serializable read may lag.
const stale = 1000

//longtest:search -kvdiff.nodes=5
//longtest:search -kvdiff.seeds=1 -kvdiff.ops=30000
func TestSameAsEtcd(t *testing.T) {
	t.Parallel()
	first := *seedFlag
	if first == 0 {
		first = longtest.NextSeed(t)
	}
	t.Logf("-kvdiff.seed=%d", first)
	for k := range *seedsFlag {
		seed := first + uint64(k)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			newRun(t, seed).start().do(runs(*opsFlag))
		})
	}
}

// runs returns how many of its seeds or requests a test tries: half of them with -short.
func runs(n int) int {
	if testing.Short() {
		return (n + 1) / 2
	}
	return n
}

// run is one sequence of requests.
type run struct {
	t        *testing.T
	seed     uint64
	gen      *requests.Generator
	etcd     *embedded.Server
	previous *embedded.Client // of etcd's previous release; nil without it
	options  clusterOptions
	nodes    []embedded.Services // of the cluster
	splits   [][]byte
	leases   leases
	users    *users  // nil: there are none, and requests are made within the process
	tenant   *tenant // nil: the cluster's client has no namespace

	recent    []*call
	compacted int64
	noted     map[int64]bool // revisions that were compacted at; etcd has hashes of the last ones
	refused   map[string]int
	failed    int
	wide      int // requests whose keys lie in several ranges
	older     int // serializable reads that were answered as of an older revision than etcd's
	slowest   time.Duration
}

func newRun(t *testing.T, seed uint64, etcd ...func(*embed.Config)) *run {
	r := &run{t: t, seed: seed, noted: map[int64]bool{}, refused: map[string]int{}}
	rng := rand.New(rand.NewPCG(seed, 1))
	r.gen = &requests.Generator{Rand: rng, Calm: seed%2 == 0, MaxTxnOps: 7, Big: 2500}
	r.leases = leases{living: map[int64]time.Time{}}
	r.gen.Leases = r.leases.named(r.gen)
	if seed%3 == 0 {
		r.gen.MaxTxnOps = 40
	}
	nodes, splits := 1, *splitsFlag
	if seed%4 == 3 {
		nodes = 3
	}
	if *nodesFlag > 0 {
		nodes = *nodesFlag
	}
	if splits < 0 {
		splits = 8 + rng.IntN(9)
	}
	r.splits = randomSplits(r.gen, splits)
	r.etcd = embedded.Start(t, r.gen.MaxTxnOps, etcd...)
	// The embedded etcd still gets every request then, because the run chooses requests by its internal state.
	if addr := r.etcd.StartPrevious(t); addr != "" {
		r.previous = embedded.Dial(t, addr)
	}
	r.options = clusterOptions{nodes: nodes, splits: r.splits, maxTxnOps: r.gen.MaxTxnOps}
	return r
}

// start starts the cluster.
func (r *run) start() *run {
	r.nodes = startCluster(r.t, r.options)
	return r
}

// randomSplits cuts the keyspace at some of the keys that requests use.
func randomSplits(g *requests.Generator, n int) (splits [][]byte) {
	for len(splits) < n {
		key := g.Key()
		if len(key) > 0 && !slices.ContainsFunc(splits, func(s []byte) bool { return bytes.Equal(s, key) }) {
			splits = append(splits, key)
		}
		if g.Calm = !g.Calm; n > 60 {
			panic("there are not so many keys")
		}
	}
	slices.SortFunc(splits, bytes.Compare)
	return splits
}

func (r *run) do(ops int) {
	r.gen.Calm = r.seed%2 == 0
	began := time.Now()
	for i := range ops {
		r.step(i, r.request())
	}
	r.compareHistory(ops)
	r.endLeases(ops)
	revision := r.gen.Revision
	r.t.Logf("seed %d: %d nodes, split at %q: %d requests in %v, %d over ranges, %d older, the slowest took %v; revision %d, %d refused: %v",
		r.seed, len(r.nodes), r.splits, ops, time.Since(began).Round(time.Millisecond), r.wide, r.older,
		r.slowest.Round(time.Millisecond), revision, r.failed, r.refused)
	if r.failed > ops/2 || int(revision) < ops/6 || len(r.splits) > 4 && r.wide < ops/6 {
		r.t.Errorf("seed %d: the requests have become too tame or too wild to prove anything", r.seed)
	}
}

func (r *run) request() proto.Message {
	g := r.gen
	switch {
	case r.leases.brief != 0 || g.One(8):
		return r.leases.request(g)
	case r.seed%5 != 0 && (g.One(300) || r.tenant != nil && g.One(50)): // without compactions the whole history is compared in the end
		req := &pb.CompactionRequest{Revision: g.Near(), Physical: g.One(3)}
		for loses(r.t, r.etcd.Etcd, req.Revision) {
			req.Revision--
		}
		return req
	case g.One(200) && r.tenant == nil:
		req := &pb.HashKVRequest{Revision: max(0, g.Near())} // etcd sums up nothing before revision 0
		if r.noted[req.Revision] {
			req.Revision = 0 // etcd answers with what it noted when it compacted, as of the compaction before
		}
		return req
	case g.One(20):
		req := g.Range()
		if req.SortOrder == pb.RangeRequest_NONE || !g.One(10) {
			// Without an order but with a target, etcd sorts each chunk and goes on behind the last of it, so that it
			// repeats keys or leaves some out.
			req.SortOrder, req.SortTarget = 0, 0
		}
		if !g.One(10) {
			req.MinModRevision, req.MaxModRevision, req.MinCreateRevision, req.MaxCreateRevision = 0, 0, 0, 0
		}
		return embedded.Stream{RangeRequest: req}
	}
	return g.Request()
}

// call is a request with both answers.
type call struct {
	n          int
	node       int
	req        proto.Message
	by         caller
	began      time.Time
	etcd, ours answer
}

type answer struct {
	resp proto.Message
	err  error
}

// recentMax is how many requests are printed with one that differs.
const recentMax = 6

// step sends a request to both and compares.
func (r *run) step(n int, req proto.Message) {
	c := &call{n: n, node: r.gen.IntN(len(r.nodes)), req: req}
	if r.recent = append(r.recent, c); len(r.recent) > recentMax {
		r.recent = r.recent[1:]
	}
	if spans(req, r.splits) {
		r.wide++
	}
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	if q, ok := req.(*pb.LeaseRevokeRequest); ok {
		r.countKeys(q.ID)
	}
	if r.users != nil {
		c.by = r.users.by
	}
	c.began = time.Now()
	c.etcd = r.expected(ctx, c)
	asked := time.Now()
	c.ours.resp, c.ours.err = r.ask(ctx, c, req, pontoonSide)
	r.slowest = max(r.slowest, time.Since(asked))
	r.leases.timely(c)
	if c.same() || r.users.excused(c) || r.leases.expired(c) || len(r.nodes) > 1 && r.leases.older(c) {
		r.note(c)
		return
	}
	if r.exactButOlder(c) {
		return
	}
	var b strings.Builder
	for _, c := range r.recent {
		fmt.Fprintf(&b, "\n======== request %d, at node %d: %s", c.n, c.node+1, c.show())
	}
	r.t.Fatalf("seed %d, split at %q: request %d is answered differently, by node %d of %d; the last ones:%s",
		r.seed, r.splits, n, c.node+1, len(r.nodes), b.String())
}

// The servers of a run.
const (
	etcdSide = iota
	pontoonSide
	previousSide
	sideCount
)

// ask has one side answer a request, for the client and at the node of a call. Without users, it bypasses the sockets
// of the servers in this process.
func (r *run) ask(ctx context.Context, c *call, req proto.Message, side int) (proto.Message, error) {
	req = embedded.Clone(req)
	switch {
	case r.tenant != nil:
		return r.tenant.ask(ctx, c, req, side)
	case r.users != nil:
		return r.users.ask(ctx, c, req, side)
	case side == previousSide:
		return r.previous.Do(ctx, req)
	case side == etcdSide:
		return embedded.Do(ctx, r.etcd.Services, req)
	}
	return embedded.Do(ctx, r.nodes[c.node], req)
}

// asRoot returns a context for what the test itself asks within the process.
func (r *run) asRoot() context.Context {
	return auth.AsNode(r.etcd.Server.AuthStore().WithRoot(r.t.Context()))
}

// exactButOlder reports whether a serializable read shows what etcd has at the revision in its header, which may be an
// older one than etcd's if others than the node asked have written since. A revision that it names may then be one that
// the node has not heard of.
func (r *run) exactButOlder(c *call) bool {
	q, ok := c.req.(*pb.RangeRequest)
	if stream, is := c.req.(embedded.Stream); is {
		q, ok = stream.RangeRequest, true
	}
	if !ok || !q.Serializable {
		return false
	}
	// A node that has answered something reads no older state than that, except if a machine is so slow that what must
	// be known first takes too long.
	if r.older++; len(r.nodes) == 1 && r.older > 5+c.n/5000 {
		return false
	}
	if c.etcd.err != nil { // the node need not have heard of the compaction
		return c.ours.err == nil && embedded.SameError(c.etcd.err, rpctypes.ErrGRPCCompacted)
	}
	if c.ours.err != nil {
		return q.Revision > r.gen.Revision-stale && embedded.SameError(c.ours.err, rpctypes.ErrGRPCFutureRev)
	}
	rev := c.ours.resp.(*pb.RangeResponse).Header.Revision
	switch {
	case rev >= r.gen.Revision, rev < max(q.Revision, r.gen.Revision-stale):
		return false
	case rev < r.compacted:
		return true // the node has not heard of the compaction, and etcd cannot tell any more
	}
	old := proto.CloneOf(q)
	if old.Revision <= 0 {
		old.Revision = rev
	}
	resp, err := embedded.KeepLeases(old, func(req proto.Message) (proto.Message, error) {
		return embedded.Do(r.asRoot(), r.etcd.Services, req)
	})
	if err != nil {
		return false
	}
	resp.(*pb.RangeResponse).Header = &pb.ResponseHeader{Revision: rev}
	return proto.Equal(resp, c.ours.resp)
}

// note remembers what an answer tells about the state.
func (r *run) note(c *call) {
	defer r.users.note(c)
	r.leases.note(r.gen, c)
	if err := c.etcd.err; err != nil {
		r.failed++
		r.refused[err.Error()]++
		return
	}
	if m, ok := c.etcd.resp.(interface{ GetHeader() *pb.ResponseHeader }); ok && m.GetHeader().GetRevision() > 0 {
		r.gen.Revision = m.GetHeader().GetRevision()
	}
	if q, ok := c.req.(*pb.CompactionRequest); ok {
		r.compacted = max(r.compacted, q.Revision)
		r.noted[q.Revision] = true
	}
}

// compareHistory reads everything at many revisions, one after the other.
func (r *run) compareHistory(ops int) {
	first := max(1, r.compacted)
	step := max(1, (r.gen.Revision-first)/500)
	for rev := first; rev <= r.gen.Revision; rev += step {
		ops++
		r.step(ops, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: rev})
	}
	r.step(ops+1, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
}

func (c *call) same() bool {
	if c.etcd.err != nil || c.ours.err != nil {
		return embedded.SameError(c.etcd.err, c.ours.err)
	}
	return proto.Equal(c.etcd.resp, c.ours.resp)
}

func (c *call) show() string {
	etcd, ours := c.etcd.show(), c.ours.show()
	if c.same() {
		ours = "the same"
	}
	kind := fmt.Sprintf("%T", c.req)
	req := c.req
	if s, ok := req.(embedded.Stream); ok {
		req = s.RangeRequest
	}
	return fmt.Sprintf("%s%s\n%s\n== etcd:\n%s\n== Pontoon:\n%s", kind, c.by.show(), format(req), etcd, ours)
}

func (a *answer) show() string {
	switch {
	case a.err != nil && status.Code(a.err) != codes.Unknown:
		return fmt.Sprintf("%v: %s", status.Code(a.err), status.Convert(a.err).Message())
	case a.err != nil:
		return a.err.Error()
	}
	return format(a.resp)
}

// format prints a message without the endless values.
func format(m proto.Message) string {
	const most = 200
	lines := strings.Split(prototext.Format(m), "\n")
	for i, l := range lines {
		if len(l) > most {
			lines[i] = fmt.Sprintf("%s… (%d bytes)", l[:most], len(l))
		}
	}
	return strings.Join(lines, "\n")
}

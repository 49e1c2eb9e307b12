package proc

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	readersBinary = flag.String("proc.readers.bin", "", "the pontoon `file` for the tests of misbehaving readers (default: built from here)")
	readersSeed   = flag.Uint64("proc.readers.seed", 0, "the first seed of TestMisbehavingReaders")
	readersSeeds  = flag.Int("proc.readers.seeds", 1, "how many seeds TestMisbehavingReaders tries")
)

const (
	readersLimit = 512 << 20
	// readersTime is longer than a node waits before it disconnects a stalled client.
	readersTime = 12 * time.Second
)

// limitedNode is a node with a memory limit, whose resident memory is checked until the test ends.
type limitedNode struct {
	*Node
	t   *testing.T
	ctx context.Context
}

func startLimited(t *testing.T, args ...string) *limitedNode {
	longtest.Skip(t)
	bin := *readersBinary
	if bin == "" {
		bin = binary(t)
	}
	c, ctx := start(t, bin, 1, append(args, "--memory-limit", fmt.Sprint(readersLimit), "--bcrypt-cost=4")...)
	ctx, cancel := context.WithCancel(ctx)
	n := &limitedNode{Node: c.Nodes[0], t: t, ctx: ctx}
	var sampler sync.WaitGroup
	sampler.Go(func() {
		var peak int64
		for ; ctx.Err() == nil && peak <= readersLimit; time.Sleep(20 * time.Millisecond) {
			peak = max(peak, n.RSS())
		}
		t.Logf("the node's resident memory reached %d MiB", peak>>20)
		if peak > readersLimit {
			t.Errorf("that is above its limit of %d MiB", readersLimit>>20)
			cancel() // before it takes the machine's memory
		}
	})
	t.Cleanup(func() {
		cancel()
		sampler.Wait()
	})
	return n
}

func (n *limitedNode) must(_ any, err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// login returns a client of a user, or without one if the name is empty.
func (n *limitedNode) login(user string) *clientv3.Client {
	cfg := clientv3.Config{Endpoints: []string{n.Client}, Logger: zap.NewNop()}
	if user != "" {
		cfg.Username, cfg.Password = user, "secret"
	}
	client, err := clientv3.New(cfg)
	n.must(nil, err)
	n.t.Cleanup(func() { _ = client.Close() })
	return client
}

// addUsers enables auth, with users that may use the prefix of their name. It returns their tokens.
func (n *limitedNode) addUsers(names ...string) map[string]string {
	anyone := n.login("")
	for _, name := range append(names, "root") {
		n.must(anyone.UserAdd(n.ctx, name, "secret"))
		n.must(anyone.RoleAdd(n.ctx, name))
		n.must(anyone.UserGrantRole(n.ctx, name, name))
		n.must(anyone.RoleGrantPermission(n.ctx, name, name+"/", name+"0", clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	n.must(anyone.AuthEnable(n.ctx))
	tokens := map[string]string{}
	for _, name := range names {
		resp, err := anyone.Authenticate(n.ctx, name, "secret")
		n.must(nil, err)
		tokens[name] = resp.Token
	}
	return tokens
}

// bystander is a client that behaves well. None of its requests may fail.
type bystander struct {
	node   *limitedNode
	client *clientv3.Client
	events clientv3.WatchChan
}

func (n *limitedNode) newBystander(user string) *bystander {
	b := &bystander{node: n, client: n.login(user)}
	b.events = b.client.Watch(n.ctx, "bystander/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-b.events
	return b
}

// work writes, reads, lists and watches for a while.
func (b *bystander) work(d time.Duration) {
	n := b.node
	n.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		n.must(b.client.Put(n.ctx, "bystander/key", strings.Repeat("v", 2000)))
		n.must(b.client.Get(n.ctx, "bystander/key"))
		n.must(b.client.Get(n.ctx, "bystander/", clientv3.WithPrefix()))
		if resp := <-b.events; len(resp.Events) != 1 {
			n.t.Fatalf("the bystander's watch got %d events, want 1: %v", len(resp.Events), resp.Err())
		}
	}
}

// awaitLargeEvent checks that the bystander gets an event that has to be admitted.
func (b *bystander) awaitLargeEvent(rng *rand.Rand) {
	n := b.node
	n.t.Helper()
	n.must(b.client.Put(n.ctx, "bystander/key", randomValue(rng, 1_000_000)))
	select {
	case resp := <-b.events:
		n.must(nil, resp.Err())
	case <-time.After(2 * readersTime):
		n.t.Fatal("the bystander's large event did not arrive")
	}
}

func randomValue(rng *rand.Rand, bytes int) string {
	value := make([]byte, bytes)
	for i := range value {
		value[i] = byte(rng.Uint32())
	}
	return string(value)
}

// TestPausedWatchersOfLargeValue: each paused watcher holds little, but together they would fill the node.
func TestPausedWatchersOfLargeValue(t *testing.T) {
	longtest.Skip(t)
	for _, transport := range []string{"pontoon", "grpc-go"} {
		t.Run(transport, func(t *testing.T) {
			n := startLimited(t, transportFlags(transport == "grpc-go")...)
			clients := 1200
			if transport == "grpc-go" {
				clients = 800 // its connections take more memory, so the node accepts fewer
			}
			b := n.newBystander("")
			newReaders(n.ctx, t, n.Node).start(readerGroup{kind: grpcWatch, clients: clients, prefix: "config"})
			n.must(b.client.Put(n.ctx, "config", randomValue(rand.New(rand.NewPCG(1, 1)), 1_000_000)))
			b.work(2 * time.Second)
		})
	}
}

// TestUnreadWatchesOfActiveClients: their connections never stall, but they must give way to a client that reads.
func TestUnreadWatchesOfActiveClients(t *testing.T) {
	longtest.Skip(t)
	for _, transport := range []string{"pontoon", "grpc-go"} {
		t.Run(transport, func(t *testing.T) {
			t.Parallel()
			n := startLimited(t, transportFlags(transport == "grpc-go")...)
			b, clients := n.newBystander(""), newReaders(n.ctx, t, n.Node)
			rng := rand.New(rand.NewPCG(1, 1))
			for i := range 70 { // their values exceed a user's share
				key := fmt.Sprintf("config/%d/", i)
				clients.start(readerGroup{kind: grpcWatch, clients: 1, active: true, prefix: key})
				n.must(b.client.Put(n.ctx, key, randomValue(rng, 1_000_000)))
			}
			b.awaitLargeEvent(rng)
		})
	}
}

// TestFastWatcherBesideSlowOnes: more slow clients than fit the memory are all served in turn, and others pass them.
func TestFastWatcherBesideSlowOnes(t *testing.T) {
	longtest.Skip(t)
	for name, replay := range map[string]bool{"replays of its user": true, "live watchers of another user": false} {
		t.Run(name, func(t *testing.T) {
			n, rng := startLimited(t), rand.New(rand.NewPCG(1, 1))
			var token, writerName, bystanderName string
			if !replay {
				token = n.addUsers("slow", "bystander")["slow"]
				writerName, bystanderName = "root", "bystander"
			}
			writer, clients := n.login(writerName), newReaders(n.ctx, t, n.Node)
			value := randomValue(rng, 1_000_000)
			for i := range 300 {
				g := readerGroup{kind: grpcWatch, clients: 1, slow: true, replay: replay, token: token}
				g.prefix = fmt.Sprintf("slow/%d/", i)
				if replay {
					n.must(writer.Put(n.ctx, g.prefix, value))
				}
				clients.start(g)
				if !replay {
					n.must(writer.Put(n.ctx, g.prefix, value))
				}
			}
			b, begun := n.newBystander(bystanderName), time.Now()
			b.awaitLargeEvent(rng)
			took := time.Since(begun)
			t.Logf("the put and its event took %v", took)
			if slowRead := 1_000_000 * time.Second / slowRate; took > slowRead {
				t.Errorf("that is longer than a slow client's turn of %v", slowRead)
			}
			b.work(readersTime)
		})
	}
}

func transportFlags(grpcGo bool) []string {
	if grpcGo {
		return []string{"--client-transport", "grpc-go"}
	}
	return nil
}

// TestPausedWatcherOfSmallValues: small events that wait for a client must not keep their large log entries in memory.
func TestPausedWatcherOfSmallValues(t *testing.T) {
	longtest.Skip(t)
	n := startLimited(t)
	newReaders(n.ctx, t, n.Node).start(readerGroup{kind: grpcWatch, clients: 1, prefix: "pointer"})
	writer := n.login("")
	for range 4 { // fills the client's window and the transport's queue
		n.must(writer.Put(n.ctx, "pointer", strings.Repeat("p", 60_000)))
	}
	ops := []clientv3.Op{clientv3.OpPut("pointer", strings.Repeat("p", 100)), clientv3.OpPut("blob", strings.Repeat("x", 1_000_000))}
	for range 600 {
		n.must(writer.Txn(n.ctx).Then(ops...).Commit())
	}
}

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// drawGroup draws the i-th group. The first is always many paused watchers of large values, and the second is often
// heavy too. The numbers of three groups stay within the node's share for connections, beyond which it refuses them.
func drawGroup(rng *rand.Rand, i int, prefix string) readerGroup {
	g := readerGroup{
		kind:       oneOf(rng, grpcWatch, grpcWatch, grpcGet, grpcList, sortedList, rangeStream, jsonWatch, jsonList, socketWatch),
		clients:    oneOf(rng, 3, 40, 300),
		valueBytes: oneOf(rng, 2000, 30_000, 400_000, 1_000_000),
		slow:       rng.IntN(2) == 0,
		prefix:     prefix,
	}
	if i == 0 {
		g.kind = grpcWatch
	}
	if heavy := i == 0 || i == 1 && rng.IntN(3) > 0; heavy {
		g.clients = 300
		g.valueBytes = oneOf(rng, 400_000, 1_000_000)
		g.slow = false
	}
	g.active = !g.kind.overHTTP() && !g.slow && rng.IntN(2) == 0
	if g.kind.overHTTP() {
		g.clients = min(g.clients, 100) // each also fills megabytes of the kernel's socket buffers
	}
	if g.slow {
		g.clients = min(g.clients, 10) // the test's own process keeps what they have read
	}
	return g
}

// TestMisbehavingReaders draws clients that read slowly or not at all. The node stays within its memory limit, serves
// a bystander, and does not disconnect the slow ones.
//
//longtest:search -proc.readers.seeds=4
func TestMisbehavingReaders(t *testing.T) {
	longtest.Skip(t)
	first := *readersSeed
	if first == 0 {
		first = longtest.NextSeed(t)
	}
	for i := range uint64(*readersSeeds) {
		t.Run(fmt.Sprint("seed=", first+i), func(t *testing.T) { misbehave(t, rand.New(rand.NewPCG(first+i, 0))) })
	}
}

func misbehave(t *testing.T, rng *rand.Rand) {
	grpcGo, tenants := rng.IntN(3) == 0, oneOf(rng, 0, 1, 3)
	t.Logf("grpc-go %v, %d tenants", grpcGo, tenants)
	n := startLimited(t, transportFlags(grpcGo)...)
	var tokens map[string]string
	var writerName, bystanderName string
	if tenants > 0 {
		tokens = n.addUsers("t0", "t1", "t2", "bystander")
		writerName, bystanderName = "root", "bystander"
	}
	writer, b := n.login(writerName), n.newBystander(bystanderName)
	fill := func(g readerGroup) {
		const groupBytes = 6 << 20 // more than the kernel buffers for a socket
		value := randomValue(rng, g.valueBytes)
		for i := range min(groupBytes/g.valueBytes, 300) {
			n.must(writer.Put(n.ctx, fmt.Sprint(g.prefix, i), value))
		}
	}

	var groups []readerGroup
	for i := range 3 {
		user := fmt.Sprint("t", i%max(tenants, 1))
		g := drawGroup(rng, i, fmt.Sprintf("%s/%d/", user, i))
		g.token = tokens[user]
		t.Log(g)
		groups = append(groups, g)
		if !g.kind.watches() {
			fill(g)
		}
	}
	clients := newReaders(n.ctx, t, n.Node)
	for _, g := range groups {
		clients.start(g)
		if g.kind.watches() {
			fill(g)
		}
		b.work(time.Second / 2)
	}
	b.work(readersTime)
	if tenants > 0 { // otherwise it shares a line with the others
		b.awaitLargeEvent(rng)
	}
}

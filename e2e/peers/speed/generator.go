package main

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/client"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// connsPerNode is the number of client connections of each node, with every driver.
const connsPerNode = 2

// driver is the way in which callers send their requests.
type driver int

const (
	// rawDriver sends the calls of etcd's client, at a small part of its CPU time.
	rawDriver driver = iota
	// etcdDriver is etcd's client.
	etcdDriver
	// optionDriver is etcd's client with the options of package client.
	optionDriver
)

// operation is what each caller does, over and over, with random keys.
type operation struct {
	putShare float64 // the share of puts; the others are gets
	// update follows each get with a compare-and-put. The pair counts once, even if another caller has won.
	update bool
	// txn replaces all that with a Txn that compares one key, and puts it and another.
	txn bool
}

func (op operation) drawPut() bool { return rand.Float64() < op.putShare }

// writeShare returns the share of the operations that write.
func (op operation) writeShare() float64 {
	if op.update || op.txn {
		return 1
	}
	return op.putShare
}

// target is a set of nodes, and the keys that their callers use. All of these keys exist.
type target struct {
	endpoints []string
	keys      []string
}

func (t target) drawKey() string { return t.keys[rand.IntN(len(t.keys))] }

// txnNamesPerKey gives Txns more names than the target has keys. Otherwise thousands of callers would often conflict, which is
// the subject of the mode contention.
const txnNamesPerKey = 10

// drawTxn returns a Txn of two random keys, whose compare always holds.
func (t target) drawTxn(value []byte) *pb.TxnRequest {
	keys := distinct(2, func() string { return t.drawKey() + strconv.Itoa(rand.IntN(txnNamesPerKey)) })
	always := &pb.Compare{
		Key:         []byte(keys[0]),
		Target:      pb.Compare_VERSION,
		Result:      pb.Compare_LESS,
		TargetUnion: &pb.Compare_Version{Version: math.MaxInt32},
	}
	txn := &pb.TxnRequest{Compare: []*pb.Compare{always}}
	for _, key := range keys {
		put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: value}}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: put})
	}
	return txn
}

var errKeyMissing = errors.New("a get did not return its key")

// generator runs a fixed number of callers for each node. Each caller has one request in flight.
type generator struct {
	operation
	value string

	done     atomic.Int64 // operations that have succeeded since the start
	outcomes atomic.Pointer[outcomes]

	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// startGenerator connects to the targets, and starts their callers.
func startGenerator(d driver, op operation, value string, targets []target, callersPerNode int) *generator {
	ctx, cancel := context.WithCancel(context.Background())
	g := &generator{operation: op, value: value, cancel: cancel}
	g.takeOutcomes()
	for _, t := range targets {
		for conn := range connsPerNode {
			if d != rawDriver {
				callers := evenShare(callersPerNode*len(t.endpoints), connsPerNode, conn)
				g.wg.Go(func() { g.runClient(ctx, d, t, callers) })
				continue
			}
			callers := evenShare(callersPerNode, connsPerNode, conn)
			for _, endpoint := range t.endpoints {
				g.wg.Go(func() { check(g.runRaw(ctx, endpoint, t, callers)) })
			}
		}
	}
	return g
}

// evenShare returns the size of the i-th part of a total that is divided evenly.
func evenShare(total, parts, i int) int { return (total + i) / parts }

// stop cancels the requests in flight, and closes the connections.
func (g *generator) stop() {
	g.cancel()
	g.wg.Wait()
}

// takeOutcomes returns the outcomes since its previous call.
func (g *generator) takeOutcomes() *outcomes { return g.outcomes.Swap(&outcomes{}) }

// record counts an operation that has ended.
func (g *generator) record(took time.Duration, err error) {
	o := g.outcomes.Load()
	if err != nil {
		o.fail(err)
		return
	}
	o.succeed(took)
	g.done.Add(1)
}

// runClient runs callers that share one client, which has a connection to each node of the target.
func (g *generator) runClient(ctx context.Context, d driver, t target, callers int) {
	config := clientv3.Config{Endpoints: t.endpoints, Logger: zap.NewNop()}
	if d == optionDriver {
		config.DialOptions = client.Options()
	}
	cl := must(clientv3.New(config))
	defer func() { _ = cl.Close() }()
	parallel(callers, callers, func(int) {
		// A context of its own, because thousands of requests would contend for a shared one.
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		for ctx.Err() == nil {
			began := time.Now()
			err := g.perform(ctx, cl, t)
			g.record(time.Since(began), err)
		}
	})
}

// perform does one operation through etcd's client.
func (g *generator) perform(ctx context.Context, cl *clientv3.Client, t target) error {
	if g.txn {
		return failure(clientv3.RetryKVClient(cl).Txn(ctx, t.drawTxn([]byte(g.value))))
	}
	key := t.drawKey()
	if g.drawPut() {
		return failure(cl.Put(ctx, key, g.value))
	}
	resp, err := cl.Get(ctx, key)
	if err != nil {
		return err
	}
	if len(resp.Kvs) == 0 {
		return errKeyMissing
	}
	if !g.update {
		return nil
	}
	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", resp.Kvs[0].ModRevision)
	return failure(cl.Txn(ctx).If(unchanged).Then(clientv3.OpPut(key, g.value)).Else(clientv3.OpGet(key)).Commit())
}

// Latencies are counted in buckets that are 2% wide, from a microsecond to over two minutes.
const (
	bucketsPerDoubling = 32
	latencyBuckets     = 27 * bucketsPerDoubling
)

// outcomes counts the operations of an interval.
type outcomes struct {
	byLatency [latencyBuckets]atomic.Int64 // those that succeeded
	failed    atomic.Int64
	lastError atomic.Pointer[error]
}

func (o *outcomes) succeed(took time.Duration) {
	micros := float64(max(1, took.Microseconds()))
	bucket := int(bucketsPerDoubling * math.Log2(micros))
	o.byLatency[min(bucket, latencyBuckets-1)].Add(1)
}

func (o *outcomes) fail(err error) {
	o.lastError.Store(&err)
	o.failed.Add(1)
}

func (o *outcomes) succeeded() (n int64) {
	for i := range o.byLatency {
		n += o.byLatency[i].Load()
	}
	return n
}

// p99 returns the latency in milliseconds that 99% of the successful operations stayed below, or 0 if there are none.
func (o *outcomes) p99() float64 {
	slower := o.succeeded() / 100
	for bucket := latencyBuckets - 1; bucket >= 0; bucket-- {
		slower -= o.byLatency[bucket].Load()
		if slower < 0 {
			micros := math.Exp2(float64(bucket+1) / bucketsPerDoubling)
			return micros / 1000
		}
	}
	return 0
}

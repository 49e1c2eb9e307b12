//go:build unix

package node

import (
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// BenchmarkNamespace reports the CPU time that a namespace adds to the requests of 50 clients, including their own. An
// iteration runs the load with and without a namespace on the same stored keys, and the result is the median of the iterations.
// The disk is in memory, so that it hides nothing.
func BenchmarkNamespace(b *testing.B) {
	const prefix, clients, requests = "/tenants/blue/", 50, 20
	w := startTenancy(b, nil, func(*Config) {})
	w.anonymous = b.Context() // a long run would exceed the deadline for tests
	w.root = w.login("root")
	putOp := func(key []byte) *pb.PutRequest { return &pb.PutRequest{Key: key, Value: make([]byte, 256)} }
	put := func(key []byte) { checked(w.kv.Put(w.tenant, putOp(key))) }
	cpuTime := func() int64 {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			b.Fatal(err)
		}
		return u.Utime.Nano() + u.Stime.Nano()
	}
	// measure has the server add the prefix if namespace is set, and the client otherwise.
	measure := func(namespace string, request func(key []byte)) float64 {
		w.move(namespace)
		var wg sync.WaitGroup
		begun := cpuTime()
		for c := range clients {
			wg.Go(func() {
				for i := range requests {
					request(fmt.Appendf(nil, "%s/registry/pods/%02d/%02d", prefix[len(namespace):], c, i))
				}
			})
		}
		wg.Wait()
		return float64(cpuTime()-begun) / (clients * requests)
	}
	measure("", put)
	run := func(name string, request func(key []byte)) {
		b.Run(name, func(b *testing.B) {
			var base, overhead []float64
			for order := []string{"", prefix}; b.Loop(); slices.Reverse(order) {
				cost := map[string]float64{order[0]: measure(order[0], request), order[1]: measure(order[1], request)}
				base, overhead = append(base, cost[""]), append(overhead, 100*(cost[prefix]/cost[""]-1))
			}
			slices.Sort(base)
			slices.Sort(overhead)
			b.ReportMetric(base[len(base)/2], "cpu-ns/request")
			b.ReportMetric(overhead[len(overhead)/2], "%overhead")
		})
	}
	run("get", func(key []byte) { checked(w.kv.Range(w.tenant, &pb.RangeRequest{Key: key})) })
	run("list", func(key []byte) { // the client's 20 keys
		dir := string(key[:len(key)-3])
		checked(w.kv.Range(w.tenant, &pb.RangeRequest{Key: []byte(dir + "/"), RangeEnd: []byte(dir + "0")}))
	})
	run("put", put)
	run("txn", func(key []byte) { // as kube-apiserver updates an object
		checked(w.kv.Txn(w.tenant, &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: key, Target: pb.Compare_MOD, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_ModRevision{}}},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: putOp(key)}}},
			Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}},
		}))
	})
}

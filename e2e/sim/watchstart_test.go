package sim

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestNewWatcherRoundTrips: a watcher subscribes to its ranges concurrently, so its first event takes a few round trips,
// even if the node does not know their leaders.
func TestNewWatcherRoundTrips(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		l := newWatchLoad(t, seed, Keys, false)
		client := l.Client(watchingNode, nil)
		defer client.Close()
		time.Sleep(20 * time.Second) // leaders move to their places
		put, err := l.Node(1).KV().Put(t.Context(), &pb.PutRequest{Key: []byte(Key(1))})
		l.must(err)
		time.Sleep(time.Second)
		begun := time.Now()
		first := <-client.Watch(t.Context(), keysStart, clientv3.WithRange(keysEnd), clientv3.WithRev(put.Header.Revision))
		trips, remote := int64(time.Since(begun)/roundTrip), l.opens.Load()
		if len(first.Events) != 1 || trips > 9 || remote <= trips {
			t.Errorf("%d events after %d round trips, with %d remote ranges: %v", len(first.Events), trips, remote, first.Err())
		}
	})
}

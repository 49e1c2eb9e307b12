package disks

import (
	"sync/atomic"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestReadsPerRequest counts the reads of all three replicas. The lower limits prove that the data is cold.
func TestReadsPerRequest(t *testing.T) {
	longtest.Skip(t)
	counted(t, setup{}, func(c *cluster) {
		const n = 200
		expect := func(what string, least, most float64, f func()) {
			u := c.cost(f)
			background := u.Under("(*DB).compact", "(*Export).", "(*scanner).run") // compactions, checks and statistics
			reads := float64(u.Reads.Ops-background.Ops) / n
			if c.t.Logf("%s: %.2f reads", what, reads); reads < least || reads > most {
				c.t.Errorf("%s: want %v to %v reads; %d of them caused %v", what, least, most, n, u)
			}
		}
		send := func(count int, o op) func() { return func() { c.succeed(c.closed(1, 0, count, o)) } }
		watched := func(f func(), opts ...clientv3.OpOption) func() {
			return func() {
				var seen atomic.Int64
				defer c.watch(c.follower(), func(*clientv3.Event) { seen.Add(1) }, opts...)()
				f()
				c.awaitEvents(func() int { return int(seen.Load()) }, n)
			}
		}
		absent := func() []byte { return fresh(c.anyKey()) }
		updates := send(n, c.put(c.anyKey))

		expect("get", 0.5, 1.1, send(n, c.get(c.anyKey)))
		expect("get of an absent key", 0, 0.1, send(n, c.get(absent)))
		expect("create", 0, 0.1, send(n, c.put(absent)))
		expect("key of a Txn", 0.5, 1.1, send(n/10, c.txn(10, c.keyIn)))
		expect("update and its event", 0.5, 1.1, watched(updates))
		expect("update and its prev_kv event at a follower", 0.5, 2.2, watched(updates, clientv3.WithPrevKV()))

		from := clientv3.WithRev(c.revision() + 1)
		expect("update", 0.5, 1.1, updates)
		c.restart(c.follower())                                    // the events leave its memory
		expect("replayed event", 0, 1.1, watched(func() {}, from)) // a block each, once compactions have scattered them
		expect("replayed event with prev_kv", 0, 2.3, watched(func() {}, from, clientv3.WithPrevKV()))
	})
}

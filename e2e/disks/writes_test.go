package disks

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const raftWorker = "(*Host).work"

func TestWorkersDoNotRead(t *testing.T) {
	if invariants.Enabled {
		t.Skip("workers compare what was read in advance with the engine")
	}
	t.Cleanup(threshold.Reset)
	counted(t, setup{}, func(c *cluster) {
		threshold.Set("diskio.coldReads", 0) // a disk without delays never seems cold
		client := c.Client(c.follower(), nil)
		defer client.Close()
		in := func(r int) string { return string(c.keyIn(r)) }
		some := func(op func(string, ...clientv3.OpOption) clientv3.Op, opts ...clientv3.OpOption) clientv3.Op {
			i := rand.IntN(c.keys/c.ranges - 20)
			return op(string(key(i)), append(opts, clientv3.WithRange(string(key(i+20))))...)
		}
		txn := func(r int) clientv3.Op {
			return clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Value(in(0)), "!=", "")},
				[]clientv3.Op{clientv3.OpPut(in(r), "x"), clientv3.OpGet(in(0)), some(clientv3.OpGet)}, nil)
		}
		deleteAround := func(boundary int, opts ...clientv3.OpOption) clientv3.Op {
			return clientv3.OpDelete(string(key(boundary-200)), append(opts, clientv3.WithRange(string(key(boundary+200))))...)
		}
		// It loads no separated value, and the few blocks with its keys may be cached. All others must reach the disk.
		const keysOnlyCase = "cross-range delete"
		for _, test := range []struct {
			name string
			op   func() clientv3.Op
		}{
			{"put", func() clientv3.Op { return clientv3.OpPut(in(1), "x", clientv3.WithPrevKV()) }},
			{"Txn", func() clientv3.Op { return txn(0) }},
			{"delete", func() clientv3.Op { return clientv3.OpDelete(in(2)) }},
			{"cross-range Txn", func() clientv3.Op { return txn(3) }},
			{"ranged delete", func() clientv3.Op { return some(clientv3.OpDelete, clientv3.WithPrevKV()) }},
			{keysOnlyCase, func() clientv3.Op { return deleteAround(c.keys / 2) }},
			{"cross-range delete with prev_kv", func() clientv3.Op { return deleteAround(c.keys/4, clientv3.WithPrevKV()) }},
		} {
			u := c.cost(func() {
				c.succeed(c.closed(4, 0, 20, func(ctx context.Context) error { return errOf(client.Do(ctx, test.op())) }))
				time.Sleep(time.Second) // followers apply
			})
			missedTheDisk := u.Under("diskread.").Ops == 0 && test.name != keysOnlyCase
			if u.Under(raftWorker).Ops > 0 || missedTheDisk {
				c.t.Errorf("%s: %d reads on workers: %v", test.name, u.Under(raftWorker).Ops, u)
			}
		}
	})
}

func TestTargetColdUpdates(t *testing.T) {
	for _, iops := range []float64{3000, 16000} {
		t.Run(fmt.Sprint(iops), func(t *testing.T) {
			s := setup{ranges: 1, speed: diskmodel.Cloud()}
			// An update moves about 12 kB, so 125 MB/s alone would limit the rate to two thirds of 16,000 IOPS.
			s.speed.IOPS, s.speed.Bandwidth = iops, max(s.speed.Bandwidth, iops*16e3)
			var peak *latencies
			measured(t, s, func(c *cluster) {
				u := c.cost(func() { peak = c.succeed(c.closed(256, 0, 6000, c.put(c.anyKey))) })
				c.t.Logf("peak: %v\n%v", peak, u)
				atLeast(c.t, "updates per second", peak.rate(), 0.7*iops)
				if !invariants.Enabled {
					atMost(c.t, "reads on workers, until the disk is known to be cold", u.Under(raftWorker).Ops, 10)
				}
			})
			if t.Failed() || 2*peak.rate()*overloadFor.Seconds() > float64(*keysFlag)/2 {
				t.Log("overload is not measured: it needs a good peak, and -disks.keys for twice its updates")
				return
			}
			measured(t, s, func(c *cluster) { c.overload(c.put(c.anyKey), peak.rate()) })
			measured(t, s, func(c *cluster) { c.overload(c.txn(100, c.keyIn), peak.rate()/100) })
		})
	}
}

// overloadFor is long enough to fill the backlog of reads.
const overloadFor = 3 * time.Second

// overload offers twice the peak rate of a write.
func (c *cluster) overload(write op, peak float64) {
	elections, before := c.elections(), c.usage()
	stopBystanders, stopColdGets := c.offer(100, c.get(always(hotKey))), c.offer(50, c.get(c.anyKey))
	stop := c.offer(2*peak, func(ctx context.Context) error {
		err := write(ctx)
		if err != nil && !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			c.t.Errorf("a write failed instead of being rejected: %v", err)
		}
		return err
	})
	time.Sleep(overloadFor)
	writes, gets := stop(), c.succeed(stopBystanders())
	c.t.Logf("writes: %v\ncold gets of that range: %v\n%v", writes, stopColdGets(), c.usage().Since(before))
	atMost(c.t, "elections", c.elections()-elections, 0)
	atLeast(c.t, "goodput", writes.rate(), 0.8*peak)
	atMost(c.t, "p99 of another range's gets", gets.p99(), 50*time.Millisecond)
}

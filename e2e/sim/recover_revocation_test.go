package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestRecoveryKeepsRevocationsAtomic: leases with keys in every range expire while one range lacks quorum. After its
// recovery, each still loses all its keys at one revision, so none of them counts as orphaned.
func TestRecoveryKeepsRevocationsAtomic(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		c, _, survivor, lost := loneLeader(t, 1)
		client := c.Client(survivor, nil)
		defer client.Close()
		for i := range 20 {
			lease, err := client.Grant(t.Context(), 5)
			c.must(err)
			var puts []clientv3.Op
			for k := range Keys {
				puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s/%d", Key(k), i), "", clientv3.WithLease(lease.ID)))
			}
			c.must(errorOf(client.Txn(t.Context()).Then(puts...).Commit()))
		}
		time.Sleep(time.Second)
		c.lose(lost...)
		time.Sleep(2 * noticed)
		if report := c.mustRecover(survivor); report.OrphanedKeys != 0 {
			t.Errorf("the recovery has deleted %d keys ahead of their revocations", report.OrphanedKeys)
		}
		if left, err := client.Leases(t.Context()); err != nil || len(left.Leases) > 0 {
			t.Errorf("the leases after the recovery: %v, %v", left, err)
		}
	})
}

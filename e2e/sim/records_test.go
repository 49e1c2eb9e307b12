package sim

import (
	"fmt"
	"testing"
	"time"
)

// awaitNoRecords waits until no node's engine has a lock or an outcome of a transaction.
func (c *Cluster) awaitNoRecords(t *testing.T, within time.Duration) {
	t.Helper()
	took := c.Eventually(within, fmt.Sprintf("seed %d: nothing is left of any transaction", c.opt.Seed), func() error {
		for _, n := range c.staying() { // a removed node keeps whatever it had
			p := n.Process()
			if p == nil {
				continue
			}
			locks, outcomes, err := p.TxnRecords()
			if err != nil {
				t.Fatal(err)
			}
			if locks+outcomes > 0 {
				return fmt.Errorf("node %d holds %d locks and %d outcomes", n.index, locks, outcomes)
			}
		}
		return nil
	})
	t.Logf("no lock and no outcome is left after %v", took)
}

package upgrade

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestGarbageOfBothFormats writes and compacts with 0.3.0, after an upgrade to the latest release, after its rollback, and
// twice with the current code. In the end the engine must have exactly one version of each live key.
func TestGarbageOfBothFormats(t *testing.T) {
	c := start(t, checkout.Release4, 1, func(c *cluster) string { return c.last })
	check := func(_ any, err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	const rounds = 5
	restarts := [rounds]string{1: build(t, checkout.Latest), 2: c.last, 3: c.now}
	live := map[string]bool{}
	// In a round, each key is put, deleted or left alone. There is a key for every such sequence.
	for round, digit := 0, 1; round < rounds; round, digit = round+1, digit*3 {
		if bin := restarts[round]; bin != "" {
			c.restart(0, bin)
		}
		if round == 3 {
			c.well()
			c.finish()
		}
		time.Sleep(3 * time.Second) // the node learns the features with its next report
		cli := c.client(c.Nodes)
		for i := range 243 {
			switch key := fmt.Sprint("garbage/", i); i / digit % 3 {
			case 0:
				check(cli.Put(c.ctx, key, "v"))
				live[key] = true
			case 1:
				check(cli.Delete(c.ctx, key))
				delete(live, key)
			}
		}
		last, err := cli.Put(c.ctx, "garbage/0", "v")
		check(last, err)
		check(cli.Compact(c.ctx, last.Header.Revision, clientv3.WithCompactPhysical()))
	}
	c.keptOut(c.Nodes[0])
	c.stop(c.Nodes)

	engine, err := storage.Open(storage.Config{Dir: (&node.Config{DataDir: c.Nodes[0].Dir}).EngineDir()})
	check(engine, err)
	defer engine.Close()
	view := engine.View()
	defer view.Close()
	linked := map[bool]int{}
	check(nil, view.Versions(ids.UserSpace, 0, 1<<60, func(key []byte, v *storage.Version) bool {
		if key = ids.EtcdKey(key); !live[string(key)] || v.Tombstone {
			t.Errorf("%s still has revision %d", key, v.Mod)
		}
		delete(live, string(key))
		linked[v.Lineage.Known()]++
		return true
	}))
	if len(live) > 0 || len(linked) != 2 {
		t.Errorf("%d keys are missing; %d have a link, and %d have none", len(live), linked[true], linked[false])
	}
}

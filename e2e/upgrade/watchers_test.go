package upgrade

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
)

// TestRollingUpgradeWithWatchers upgrades five nodes with three replicas, so that old and new nodes serve
// watches, gets and transactions from each other's ranges. Every key of the load has a range of its own, and every
// node has a prev_kv watcher of all of them.
func TestRollingUpgradeWithWatchers(t *testing.T) {
	var splits []string
	for id := range writers {
		for i := range prefixes {
			splits = append(splits, (&writer{id: id}).key(i))
		}
	}
	slices.Sort(splits)
	c := startSplit(t, checkout.Latest, 5, func(c *cluster) string { return c.last }, splits, "--replicas", "3")
	l, err := startLoad(c.Endpoints())
	if err != nil {
		t.Fatal(err)
	}
	bank := c.startBank(l)
	var watchers []*nodeWatcher
	for _, n := range c.Nodes {
		w, err := l.watchAt(n.Name, n.Client)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(w.stop)
		watchers = append(watchers, w)
	}
	// Watchers must make progress while the releases are mixed, and not only once all nodes are upgraded.
	keepUp := func() {
		t.Helper()
		bank.awaitBatches()
		const revisions = 100
		target := l.newest() + revisions
		for end := time.Now().Add(2 * repeatFor); l.newest() < target; time.Sleep(5 * pause) {
			if time.Now().After(end) {
				t.Fatalf("the writers are stuck: %s", l.summary())
			}
		}
		if err := awaitWatchers(watchers, l.newest()); err != nil {
			t.Fatal(err)
		}
	}
	roll := func(bin string, nodes ...int) {
		t.Helper()
		for _, i := range nodes {
			c.restart(i, bin)
			c.well()
		}
	}
	roll(c.now, 0, 2)
	keepUp()
	roll(c.last, 0)
	keepUp()
	roll(c.now, 0, 1, 3)
	keepUp()
	roll(c.now, 4)
	c.finish()
	keepUp()

	if _, err := l.finish(); err != nil {
		t.Fatal(err)
	}
	if err := awaitWatchers(watchers, l.newest()); err != nil {
		t.Error(err)
	}
	for _, w := range watchers {
		if err := w.missing(); err != nil {
			t.Error(err)
		}
	}
	for _, text := range l.mu.wrong[:min(len(l.mu.wrong), 20)] {
		t.Error(text)
	}
	c.equal()
	t.Log(l.summary())
}

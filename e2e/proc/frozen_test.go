package proc

import (
	"bufio"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestFrozen stops all nodes at once, again and again, as a busy host or one that takes snapshots of its
// machines does. All nodes are away for the same time, so no leader may change. Connections survive even
// a longer pause: with expired certificates, they could not be replaced.
func TestFrozen(t *testing.T) {
	t.Parallel()
	c, _ := start(t, binary(t), 3)
	time.Sleep(2 * time.Second) // leaders gather
	before := elections(t, c)
	freeze := func(d time.Duration) {
		for _, n := range c.Nodes {
			n.Pause()
		}
		time.Sleep(d)
		for _, n := range c.Nodes {
			n.Resume()
		}
		time.Sleep(1500 * time.Millisecond)
	}
	for _, d := range []time.Duration{700, 900, 1200, 2500} {
		freeze(d * time.Millisecond)
	}
	if after := elections(t, c); after != before {
		t.Errorf("%v elections although all nodes stood still together:\n%s", after-before, c.Nodes[0].LogTail(20))
	}
	const lostStream = "lost the stream to a peer"
	lost := strings.Count(c.Nodes[0].LogTail(1000), lostStream)
	freeze(3500 * time.Millisecond)
	if log := c.Nodes[0].LogTail(1000); strings.Count(log, lostStream) > lost {
		t.Errorf("a pause closed connections:\n%s", log)
	}
}

// elections returns the number of leaders that the nodes have seen elected.
func elections(t *testing.T, c *Cluster) (sum float64) {
	t.Helper()
	for _, n := range c.Nodes {
		resp, err := http.Get(n.Client + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		lines := bufio.NewScanner(resp.Body)
		for lines.Scan() {
			if name, value, ok := strings.Cut(lines.Text(), " "); ok && strings.HasPrefix(name, "pontoon_raft_elections_won_total") {
				v, err := strconv.ParseFloat(value, 64)
				if err != nil {
					t.Fatal(err)
				}
				sum += v
			}
		}
		_ = resp.Body.Close()
	}
	return sum
}

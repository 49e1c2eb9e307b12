package job

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const hourly = "/hourly"

// scheduleHourly waits for the first backup of a schedule whose second one is not due during a test.
func (c *cluster) scheduleHourly() *faulty {
	s := c.mount(hourly)
	c.report(5000, 1000)
	c.set(ScheduleSetting(hourly, &Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: time.Hour}))
	time.Sleep(10 * time.Second)
	return s
}

// report sets the room of node 2, and gives the keeper time to react. Node 1 always has enough.
func (c *cluster) report(written uint64, left int64) {
	c.change(func() {
		c.rooms = Rooms{1: {WrittenBytes: written, LeftBytes: 1 << 40}, 2: {WrittenBytes: written, LeftBytes: left}}
	})
	time.Sleep(3 * lookEvery)
}

func (c *cluster) holdCount() (n int) {
	c.change(func() { n = len(c.holds) })
	return n
}

// TestEarlyBackup: a backup starts early once a node has written more since the last one than it has room left.
func TestEarlyBackup(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		c.scheduleHourly()
		for _, step := range []struct {
			name    string
			written uint64
			left    int64
			early   bool
		}{
			{"as much as is left", 5500, 500, false},
			{"more than is left", 5501, 500, true},
			{"nothing since the early backup", 5501, 500, false},
			{"a restart", 10, 500, false},
			{"more than is left, since the restart", 600, 500, true},
			{"little", 700, 500, false},
			{"the room shrinks", 700, 99, true},
		} {
			before := c.status().Last.Time
			c.report(step.written, step.left)
			if early := c.status().Last.Time.After(before); early != step.early || !c.held(hourly) {
				t.Errorf("%s: a backup was made: %v; history is held: %v", step.name, early, c.held(hourly))
			}
		}

		before := c.status().Last.Time
		c.change(func() { c.full = true })
		c.report(2000, 0)
		if c.status().Last.Time.After(before) {
			t.Error("a full node, for which no history is held, causes early backups")
		}
	})
}

// TestHoldEndsBeforeNodeIsFull: while backups fail, history is held until a node has written ten times its room. Then the
// holds of the failed attempts end too.
func TestHoldEndsBeforeNodeIsFull(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		store := c.scheduleHourly()
		store.fail(func(_ context.Context, op string) error {
			if strings.Contains(op, "unfinished/") { // each piece reads the record of its backup
				panic(errors.New("the backup fails after it has begun"))
			}
			return nil
		})
		c.report(6000, 100)
		if c.status().Error == "" || !c.held(hourly) || c.holdCount() != 2 {
			t.Fatalf("after a failed early backup, there are %d holds, and the status is %+v", c.holdCount(), c.status())
		}
		c.report(6000, 99)
		time.Sleep(time.Minute + lookEvery/2)
		if n := c.holdCount(); n != 0 {
			t.Errorf("without room, %d holds are left", n)
		}

		store.fail(func(context.Context, string) error { return nil })
		time.Sleep(2 * retryMax)
		if c.status().Error != "" || !c.held(hourly) {
			t.Errorf("after a backup, history is held: %v; the status is %+v", c.held(hourly), c.status())
		}
	})
}

// TestStalledBackupFillsNoNode: a running backup loses its own hold once the writes beside it are about to fill a node. If
// the node was full before, that would gain nothing.
func TestStalledBackupFillsNoNode(t *testing.T) {
	for _, full := range []bool{false, true} {
		withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
			c.scheduleHourly().fail(func(ctx context.Context, op string) error {
				if strings.Contains(op, "unfinished/") {
					return hang(ctx, op)
				}
				return nil
			})
			c.change(func() { c.full = full })
			c.set(RequestSetting(hourly, &Request{ID: 1}))
			c.report(6000, 99) // these writes precede the backup, and end only the schedule's hold
			c.report(6000, 99)
			if n := c.holdCount(); !c.status().Running || c.held(hourly) || n != 1 {
				t.Fatalf("full=%v: a running backup has %d holds, and the status is %+v", full, n, c.status())
			}
			c.report(7000, 99)
			if kept := c.holdCount() > 0; kept != full {
				t.Errorf("full=%v: the backup has kept its hold: %v", full, kept)
			}
		})
	}
}

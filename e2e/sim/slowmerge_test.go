package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestSlowFollowerFreezesNoMerge: two ranges are due to merge while a follower's disk is slow. No put needs that follower,
// so none waits, neither before the node is known to be slow nor afterwards. The ranges merge once it has recovered.
func TestSlowFollowerFreezesNoMerge(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3, Replicas: 3, Splits: -1, Policy: node.LeadersGathered, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.MergeAfter = 2 * time.Second
		}})
		time.Sleep(10 * time.Second)
		home := c.Sequencer()
		slow, right := home%3+1, Key(Keys/2)
		admin, ctx := c.Node(home).Process().Admin(), auth.AsNode(t.Context())
		c.must(errorOf(admin.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte(right), Temporary: true})))
		time.Sleep(500 * time.Millisecond)
		c.SlowDisk(slow, 600*time.Millisecond)

		for range 500 {
			putWithin(t, c, home, right, 200*time.Millisecond)
			time.Sleep(50 * time.Millisecond)
		}
		query := &pontoonpb.PlanQuery{RangeId: uint64(ids.FirstUserRange)}
		plan, err := admin.Plan(ctx, query)
		c.must(err)
		for what, text := range map[string]string{"explanation": strings.Join(plan.Lines, "\n"), "plan": fmt.Sprint(plan.Refusals)} {
			if !strings.Contains(text, "is slow") {
				t.Errorf("the %s does not say why the merge waits:\n%s", what, text)
			}
		}

		c.SlowDisk(slow, 0)
		c.Eventually(2*time.Minute, "the ranges merge", func() error {
			if ranges, _ := c.userRanges(); ranges != 1 {
				return fmt.Errorf("there are %d ranges", ranges)
			}
			return nil
		})
	})
}

// TestOperatorMergesWithSlowFollower: an operator's merge succeeds although a follower is too slow for an automatic one. If
// the follower is too slow for any merge, the range does not freeze.
func TestOperatorMergesWithSlowFollower(t *testing.T) {
	for _, tc := range []struct {
		name       string
		link, disk time.Duration
		merges     bool
	}{
		{name: "distant", link: 200 * time.Millisecond, merges: true},
		{name: "slow disk", disk: 300 * time.Millisecond, merges: true},
		{name: "stalling disk", disk: 2 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := New(t, Options{Nodes: 3, Replicas: 3, Splits: -1, Policy: node.LeadersGathered})
				time.Sleep(10 * time.Second)
				home := c.Sequencer()
				slow, right := home%3+1, Key(Keys/2)
				c.must(c.Split(home, right))
				time.Sleep(2 * time.Second)
				c.SlowNetwork(slow, tc.link)
				c.SlowDisk(slow, tc.disk)
				defer c.SlowDisk(slow, 0)

				if tc.merges {
					c.must(c.Merge(home, Key(0)))
					return
				}
				merged := make(chan error, 1)
				go func() { merged <- c.Merge(home, Key(0)) }()
				for range 40 {
					putWithin(t, c, home, right, 200*time.Millisecond)
					time.Sleep(50 * time.Millisecond)
				}
				if err := <-merged; err == nil || !strings.Contains(err.Error(), "is slow") {
					t.Errorf("the merge returned %v, want an error about the slow replica", err)
				}
			})
		})
	}
}

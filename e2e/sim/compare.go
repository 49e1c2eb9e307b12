package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// compareReplicas has the cluster check each of its ranges. It fails the test unless all replicas of a range
// are equal. The placement group has its own state, which is not compared.
func (c *Cluster) compareReplicas(through int) {
	c.t.Helper()
	checked := map[ids.RangeID]ids.Generation{}
	for again := true; again; { // ranges may still split and merge meanwhile
		again = false
		var all []*ids.Descriptor
		c.Eventually(ProgressWithin, "the directory", func() error {
			all = nil
			return c.eachRange(through, func(d *ids.Descriptor) error {
				if d.ID != ids.PlacementRange && checked[d.ID] < d.Generation {
					all = append(all, d)
				}
				return nil
			})
		})
		for _, d := range all {
			again = true
			c.compareReplicasOf(through, d.ID)
			checked[d.ID] = d.Generation
		}
	}
}

// compareReplicasOf checks one range, unless it no longer exists.
func (c *Cluster) compareReplicasOf(through int, id ids.RangeID) {
	c.t.Helper()
	c.Eventually(time.Minute, fmt.Sprintf("seed %d: range %d is the same everywhere", c.opt.Seed, id), func() error {
		resp, err := c.check(through, id)
		switch {
		case status.Code(err) == codes.NotFound:
			return nil // merged; compareReplicas checks the range that has absorbed it
		case err != nil:
			return err
		case resp.Verdict == pontoonpb.RangeCheckResponse_DIFFERENT:
			c.t.Errorf("seed %d: the replicas of range %d differ: %v", c.opt.Seed, id, resp)
			return nil
		}
		for _, r := range resp.Replicas {
			if r.Error != "" {
				return errors.New(r.Error)
			}
		}
		return nil
	})
}

// check compares the replicas of one range.
func (c *Cluster) check(through int, id ids.RangeID) (*pontoonpb.RangeCheckResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return c.Node(through).Process().CheckRange(ctx, id)
}

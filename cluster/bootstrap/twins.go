package bootstrap

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	twinInterval = 15 * time.Second
	// twinSample limits the endpoints that one round asks, besides those that were twins in the last round.
	twinSample = 4
)

// WatchTwins looks for a second cluster with this one's identity at the --join addresses, until ctx ends. One is
// bootstrapped if all nodes with data are down for longer than Timeout. The two reject each other's nodes, but clients
// reach both. report gets the addresses of the other cluster after each round.
func WatchTwins(ctx context.Context, c *Config, self Identity, report func(addrs []string)) {
	req := &pontoonpb.IntroduceRequest{Name: self.Name, Member: uint64(self.Node), Disk: self.DiskID}
	var twins []string
	for first := 0; clock.Rest(ctx, twinInterval); first += twinSample {
		all := c.Dialer.endpoints(ctx, c.Join)
		var sample []endpoint
		for i, e := range all {
			if (first+i)%len(all) < twinSample || slices.Contains(twins, e.target) {
				sample = append(sample, e)
			}
		}
		twins = nil
		for _, r := range c.Dialer.askAll(ctx, sample, req) {
			if Permanent(r.err) || r.err == nil && r.intro.GetNode() == 0 && r.intro.GetClusterId() == self.WireID() {
				twins = append(twins, r.target)
			}
		}
		report(twins)
	}
}

package nodechange

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// failedWithin is an upper bound on how long a node that has just failed may still appear to be live.
const failedWithin = 6 * time.Second

// checkRemoval judges the removal of lost nodes. They can never return, so no range may need them to regain its quorum.
func (c *change) checkRemoval(ctx context.Context) error {
	for _, n := range c.nodes {
		connected := c.Connected(ids.NodeID(n.Node.Id))
		if !n.Live && !connected {
			continue
		}
		var patience time.Duration
		if n.Live != connected { // only one side may have noticed a failure yet
			patience = failedWithin
		}
		c.reject(c.name(n.Node.Id)+" is still live: decommission it without --lost", patience)
		return nil
	}
	settings, err := c.settings(ctx)
	if err != nil {
		return err
	}
	c.noteFactor(settings)
	s, err := c.takeSurvey(ctx)
	if err != nil {
		return err
	}
	nodes := c.named()
	stranded := s.on(nodes...).lost(nodes...)
	c.verdict.NeedsRecovery = len(stranded) > 0
	if len(stranded) == 0 {
		return nil
	}
	danger := fmt.Sprintf("without %s, %s", c.names(nodes), stranded.noQuorum())
	if c.request.Force {
		c.warn("Warning: " + danger + ". The removal can make this outage permanent.")
		return nil
	}
	c.refuse(fmt.Sprintf("%s, and the removal would make the outage permanent: start the unreachable nodes; if they are lost, "+
		"run pontoon range recover; --force removes %s anyway", danger, c.names(nodes)), stranded.patience())
	return nil
}

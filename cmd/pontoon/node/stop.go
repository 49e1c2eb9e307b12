package node

import (
	"context"
	"errors"

	"go.uber.org/zap"
)

// Close stops the node and waits for that. Requests in flight finish first: those of its own clients, and then,
// once other nodes lead its ranges, those that peers have forwarded. If the sequencer is here, it is released, so
// that no revision is skipped. The engines close last.
func (n *Node) Close() error {
	n.closing.Do(func() { n.closed = n.close() })
	return n.closed
}

func (n *Node) close() error {
	n.run.cancel()
	n.run.wg.Wait()
	var errs []error
	if n.net != nil && (n.data.Err() != nil || n.placementEngine.Err() != nil) {
		// After a disk failure the node can neither finish a write nor transfer leadership. The sooner it disconnects,
		// the sooner its peers elect other leaders.
		errs = append(errs, n.net.Close())
	}
	// The peer that reported the removal may be unreachable at the next start, so the removal is saved.
	if n.removed.Load() && n.registrar.stored.Load() != nil {
		errs = append(errs, n.peers.Save(context.Background()))
	}
	if n.frontend != nil {
		errs = append(errs, n.frontend.stopClients())
	}
	if n.isReady() {
		n.agent.HandOver()
		n.frontend.stopPeers()
		n.agent.HandOver() // hands over the ranges that a split or an election has made this node lead meanwhile
	}
	n.support.Close()
	if n.frontend != nil {
		errs = append(errs, n.frontend.close())
		n.heat.Close()
	}
	if n.audit != nil {
		errs = append(errs, n.audit.Close()) // before the engine closes, because the audit log asks it for the free disk space
	}
	if n.isReady() {
		errs = append(errs, n.frontend.saveWatermarks())
		release, cancel := context.WithTimeout(context.Background(), 2*n.cfg.ElectionTimeout)
		if err := n.client.Release(release); err != nil {
			n.log.Warn("failed to release the sequencer; its successor will skip some revisions", zap.Error(err))
		}
		cancel()
	}
	stop := func(c interface{ Close() error }, there bool) {
		if there {
			errs = append(errs, c.Close())
		}
	}
	stop(n.gossip, n.gossip != nil)
	stop(n.client, n.client != nil)
	stop(n.groups, n.groups != nil)
	stop(n.ranges, n.ranges != nil)
	stop(n.placement, n.placement != nil)
	stop(n.placementGroups, n.placementGroups != nil)
	stop(n.net, n.net != nil)
	stop(n.data, n.data != nil)
	stop(n.placementEngine, n.placementEngine != nil)
	return errors.Join(errs...)
}

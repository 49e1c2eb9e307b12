package sim

// This file has the lease workload of TestSwarm. Short leases get keys from the key-value workload, and are then revoked
// or abandoned. Kept leases are renewed whenever that is possible, and must survive every fault.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// The TTLs, in seconds. An outage lasts longer than either.
const shortTTL, keptTTL = 3, 7

// grant grants a lease. An id of 0 is generated.
func (r *swarmRun) grant(ctx context.Context, n *Node, id, ttl int64) (*ledgerLease, error) {
	sent := time.Now()
	resp, err := r.at(n).lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
	if err != nil && !transient(err) || err == nil && (resp.TTL < ttl || id != 0 && resp.ID != id) {
		r.errorf("node %d answers the first grant of lease %x for %d s with %v, %v", n.index, id, ttl, resp, err)
	}
	if err != nil {
		return nil, err
	}
	l := &ledgerLease{id: resp.ID, ttl: resp.TTL, granted: time.Now(), kept: ttl == keptTTL}
	l.extend(sent)
	r.ledger.locked(func() { r.ledger.leases = append(r.ledger.leases, l) })
	return l, nil
}

func (r *swarmRun) leasesWhere(keep func(*ledgerLease) bool) (found []*ledgerLease) {
	r.ledger.locked(func() {
		found = slices.DeleteFunc(slices.Clone(r.ledger.leases), func(l *ledgerLease) bool { return !keep(l) })
	})
	return found
}

func (r *swarmRun) keptLeases() []*ledgerLease {
	return r.leasesWhere(func(l *ledgerLease) bool { return l.kept })
}

// recentLeases returns the newest short leases, some of which may have ended.
func (r *swarmRun) recentLeases() []*ledgerLease {
	all := r.leasesWhere(func(l *ledgerLease) bool { return l.ttl != keptTTL })
	return all[max(0, len(all)-4):]
}

// recentLease returns the ID of one of recentLeases, or 0.
func (r *swarmRun) recentLease(rng *rand.Rand) int64 {
	if recent := r.recentLeases(); len(recent) > 0 {
		return oneOf(rng, recent...).id
	}
	return 0
}

// observeLease checks a response that says whether a lease exists.
func (r *swarmRun) observeLease(l *ledgerLease, exists bool, sent time.Time, by string, n *Node) {
	r.ledger.locked(func() {
		switch {
		case exists && l.goneBefore(sent):
			r.errorf("%s at node %d finds lease %x, which was gone %v earlier", by, n.index, l.id, sent.Sub(l.gone))
		case !exists && l.gone.IsZero():
			if l.gone = time.Now(); l.mustLive(l.gone) {
				r.errorf("%s at node %d does not find lease %x, which must not have expired; renewed throughout: %v", by, n.index, l.id, l.kept)
			}
		}
	})
}

// useLeases makes one random request of the Lease service.
func (r *swarmRun) useLeases(ctx context.Context, n *Node, rng *rand.Rand) {
	var err error
	recent := r.recentLeases()
	switch p := rng.IntN(12); {
	case p < 3 || len(recent) == 0:
		var wg sync.WaitGroup
		for range oneOf(rng, 1, 1, 4) {
			id, key := oneOf(rng, 0, 0, int64(rng.Uint64())), swarmKey(rng.IntN(swarmKeys))
			wg.Go(func() {
				if l, err := r.grant(ctx, n, id, shortTTL); err == nil {
					r.send(ctx, n, r.newPut(key, l.id))
				}
			})
		}
		wg.Wait()
	case p < 5:
		err = r.revoke(ctx, n, oneOf(rng, recent...))
	case p < 8:
		_, err = r.timeToLive(ctx, n, oneOf(rng, recent...), rng.IntN(4) > 0)
	case p < 11:
		err = r.renewOnce(ctx, n, oneOf(rng, recent...))
	default:
		_, err = r.listLeases(ctx, n)
	}
	if err != nil && !transient(err) {
		r.errorf("node %d rejects a valid lease request: %v", n.index, err)
	}
}

func (r *swarmRun) revoke(ctx context.Context, n *Node, l *ledgerLease) error {
	sent, mustExist := time.Now(), false
	r.ledger.locked(func() {
		if l.revoked.IsZero() {
			l.revoked, mustExist = sent, l.kept
		}
	})
	resp, err := r.at(n).lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: l.id})
	switch {
	case err == nil:
		r.observeLease(l, true, sent, "LeaseRevoke", n)
		r.ledger.locked(func() { l.goneAt = resp.Header.Revision })
		r.saw(resp.Header.Revision)
	case !same(err, rpctypes.ErrGRPCLeaseNotFound):
		return err
	case mustExist:
		r.errorf("LeaseRevoke at node %d does not find lease %x, which was renewed throughout", n.index, l.id)
	}
	r.observeLease(l, false, sent, "LeaseRevoke", n)
	return nil
}

func (r *swarmRun) timeToLive(ctx context.Context, n *Node, l *ledgerLease, keys bool) (exists bool, err error) {
	during := interval{began: time.Now(), seen: r.w.seen()}
	resp, err := r.at(n).lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: l.id, Keys: keys})
	if during.ended = time.Now(); err != nil {
		return false, err
	}
	exists = resp.GrantedTTL != 0
	r.observeLease(l, exists, during.began, "LeaseTimeToLive", n)
	if exists && resp.GrantedTTL != l.ttl {
		r.errorf("node %d describes a lease of %d s as %v", n.index, l.ttl, resp)
	}
	if exists && keys {
		r.ledger.locked(func() { r.ledger.listings = append(r.ledger.listings, keyListing{during, l.id, resp.Keys}) })
	}
	return exists, nil
}

func (r *swarmRun) listLeases(ctx context.Context, n *Node) ([]*pb.LeaseStatus, error) {
	sent := time.Now()
	resp, err := r.at(n).lease().LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if err != nil {
		return nil, err
	}
	for _, l := range r.leasesWhere(func(l *ledgerLease) bool { return l.granted.Before(sent) }) {
		r.observeLease(l, slices.ContainsFunc(resp.Leases, func(s *pb.LeaseStatus) bool { return s.ID == l.id }), sent, "LeaseLeases", n)
	}
	return resp.Leases, nil
}

func (r *swarmRun) renewOnce(ctx context.Context, n *Node, l *ledgerLease) error {
	sent := time.Now()
	resp, err := r.at(n).keepAliveOnce(ctx, l.id)
	if err == nil {
		r.observeRenewal(n, l, sent, resp)
	}
	return err
}

func (r *swarmRun) observeRenewal(n *Node, l *ledgerLease, sent time.Time, resp *pb.LeaseKeepAliveResponse) {
	if r.observeLease(l, resp.TTL > 0, sent, "LeaseKeepAlive", n); resp.TTL > 0 {
		r.ledger.locked(func() { l.extend(sent) })
	}
}

// keepLeases grants leases with one or two keys each, and renews them through every node. Whichever side of a partition can
// renew a lease is therefore asked to, and no fault excuses its expiry.
func (r *swarmRun) keepLeases(count int) {
	streams := map[int]chan struct{}{} // by node; closed when the stream has ended
	r.wg.Go(func() {
		for clock.Sleep(r.ctx, 500*time.Millisecond) { // etcd's client reconnects at this pace
			for _, n := range r.c.all() {
				if ended := streams[n.index]; ended != nil && !isClosed(ended) {
					continue
				}
				ended := make(chan struct{})
				streams[n.index] = ended
				r.wg.Go(func() { r.renewKept(n); close(ended) })
			}
		}
	})
	var wg sync.WaitGroup
	for i := range count {
		n, id, keys := r.anyNode(), r.rng.Int64(), r.rng.Perm(Keys)[:oneOf(r.rng, 1, 1, 2)]
		wg.Go(func() {
			if _, err := r.grant(r.ctx, n, id, keptTTL); err != nil {
				return
			}
			for _, k := range keys {
				r.send(r.ctx, n, r.newPut(fmt.Sprintf("%s-lock%d", Key(k), i), id))
			}
		})
	}
	wg.Wait()
}

// renewKept renews all kept leases on one stream, until that fails.
func (r *swarmRun) renewKept(n *Node) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	stream, err := n.KeepAlive(ctx)
	if err != nil {
		return
	}
	unanswered := map[int64][]time.Time{} // guarded by the ledger's lock
	r.wg.Go(func() {
		defer cancel()
		for wait := time.Duration(0); clock.Sleep(ctx, wait) && !r.unrenewed.Load(); wait = keptTTL * time.Second / 4 {
			for _, l := range r.keptLeases() {
				r.ledger.locked(func() { unanswered[l.id] = append(unanswered[l.id], time.Now()) })
				_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: l.id}) // Recv returns the error
			}
		}
	})
	for {
		resp, err := stream.Recv()
		if err != nil {
			return
		}
		var l *ledgerLease
		var sent time.Time
		r.ledger.locked(func() {
			if times := unanswered[resp.ID]; len(times) > 0 {
				l, sent, unanswered[resp.ID] = r.ledger.leaseLocked(resp.ID), times[0], times[1:]
			}
		})
		if l == nil {
			r.errorf("node %d answers a renewal that was not sent: %v", n.index, resp)
			return
		}
		r.observeRenewal(n, l, sent, resp)
	}
}

// awaitExpiry waits until an abandoned lease has expired, for as long as that is possible. The ledger checks that its keys
// are then gone. The limit allows for an election, which restarts the TTL.
func (r *swarmRun) awaitExpiry(n *Node, l *ledgerLease, possible func() bool) {
	time.Sleep(time.Duration(l.ttl) * time.Second)
	r.expect(servedWithin, fmt.Sprintf("the abandoned lease %x expires", l.id), func(ctx context.Context) error {
		if !possible() {
			return nil
		}
		exists, err := r.timeToLive(ctx, n, l, false)
		if exists {
			return errors.New("it exists")
		}
		return err
	})
}

// endLeases revokes the kept leases, which must still exist, and waits until all others have expired.
func (r *swarmRun) endLeases() {
	for _, l := range r.keptLeases() {
		r.expect(servedWithin, "a kept lease is renewed and revoked", func(ctx context.Context) error {
			return errors.Join(r.renewOnce(ctx, r.anyNode(), l), r.revoke(ctx, r.anyNode(), l))
		})
	}
	r.expect(keptTTL*time.Second+servedWithin, "all abandoned leases expire", func(ctx context.Context) error {
		left, err := r.listLeases(ctx, r.anyNode())
		if len(left) > 0 {
			return fmt.Errorf("%v are left", left)
		}
		return err
	})
}

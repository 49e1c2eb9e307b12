package router

import (
	"errors"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// ReplicaTimeout is how long a read waits for a local replica while the cluster is responsive. A replica that
// needs a snapshot first can take much longer.
const ReplicaTimeout = 500 * time.Millisecond

// errBehind is the error of a read that has given up waiting for a replica.
var errBehind = errors.New("the replica here is behind")

// replicaTimeout returns how long a read waits for a local replica, given how long its claims took. If they were
// slow too, the replica is probably not behind the others, and asking another node would only add load.
func replicaTimeout(claims, electionTimeout time.Duration) time.Duration {
	return max(ReplicaTimeout, min(4*claims, electionTimeout))
}

// here reports whether this read uses the local replica of a range.
func (rd *reader) here(r *Route) bool { return r.local && !slices.Contains(rd.lagging, r.desc.ID) }

// recheckLagging begins an attempt. It takes ranges off the list of lagging ones if this node leads them now.
// The route may not know the new leader yet, so the replica's own status decides.
func (rd *reader) recheckLagging() {
	rd.lagging = slices.DeleteFunc(rd.lagging, func(id ids.RangeID) bool {
		st, ok := rd.client.ranges.Status(id)
		return ok && st.Leader == rd.client.self
	})
}

// waitApplied waits for a local replica, but only for a short time. The next attempt asks the leader again
// and gets a later index. So each attempt waits longer: otherwise a replica that is always a little behind
// would never be in time.
func (rd *reader) waitApplied(id ids.RangeID, index uint64) error {
	timeout := replicaTimeout(rd.t.claim.total, rd.client.cfg.ElectionTimeout) << min(2*rd.gaveUp, 8)
	rd.replicaCtx = deadlineContext{Context: &rd.ctx, at: time.Now().Add(timeout)}
	defer rd.replicaCtx.release()
	err := rd.client.ranges.WaitApplied(&rd.replicaCtx, id, index)
	if err != nil && ids.Retryable(err) {
		// The route may be right all the same: a listed replica does not exist until its snapshot arrives, and a
		// quarantined one serves nothing.
		rd.lagging = append(rd.lagging, id)
	}
	if !IsContext(err) || rd.ctx.Err() != nil {
		return err
	}
	rd.gaveUp++
	// Mark that replica as lagging, and all others that would time out too.
	for i, r := range rd.routes {
		if r.desc.ID == id || rd.here(r) &&
			rd.client.ranges.WaitApplied(&rd.replicaCtx, r.desc.ID, rd.claims[i].Index) != nil {
			rd.lagging = append(rd.lagging, r.desc.ID)
		}
	}
	return &ids.UnavailableError{Range: id, Reason: errBehind.Error()}
}

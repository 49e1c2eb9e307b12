package sequencer

import "time"

// fenceWait is how long a change of users and roles waits for all nodes to confirm that they have adopted it. A node
// that is silent for longer may waste revisions: if one of its exchanges is rejected, its leaders discard the revisions
// of later ones.
const fenceWait = 100 * time.Millisecond

// fence is the oldest version of users and roles with which a request may be authorized. A change that takes access
// away, such as revoking a role, raises it:
//
//	change ─► answers announce it (Fresh.AuthRevision) ─► nodes promise to use no older version (AuthPromise)
//	      ─► the fence rises: requests authorized by older versions get no revisions
//
// Waiting for the nodes first avoids rejecting an exchange while later ones of the same node already have revisions.
type fence struct {
	version uint64        // enforced now
	next    uint64        // to be enforced next, if it is above version
	since   time.Duration // when the wait for next began
}

// begin starts an epoch by enforcing coming (Fresh.AuthRevision) at once, because an earlier sequencer may have done
// so.
func (f *fence) begin(coming uint64) { *f = fence{version: coming} }

// raise raises the fence towards the version coming, as far as all nodes have adopted it. After fenceWait it stops
// waiting for them.
func (f *fence) raise(now time.Duration, coming uint64, t *table) {
	if f.version >= coming {
		return
	}
	if f.next <= f.version {
		f.next, f.since = coming, now
	}
	promised := coming
	for _, s := range t.sessions {
		promised = min(promised, s.promised)
	}
	f.version = max(f.version, promised)
	if now-f.since >= fenceWait {
		f.version = max(f.version, f.next)
	}
}

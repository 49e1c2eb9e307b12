package sequencer

import "time"

// fenceWait is how long a change of users and roles waits for the promises of all nodes. A node that is
// silent for longer may lose revisions: its leaders throw them away if something ahead of them was refused.
const fenceWait = 100 * time.Millisecond

// fence is the least version of users and roles by which something may be permitted now. A change that takes
// something away, such as a revoked role, raises it:
//
//	change ─► Fresh.AuthRevision: all answers say what comes ─► nodes promise to ask for nothing below it
//	      ─► the fence rises: what is below it gets no revision
//
// The promise comes before the fence, so that no exchange is refused that has others' revisions behind it.
type fence struct {
	version uint64        // in force
	next    uint64        // to come into force; nothing is to come if it is not above version
	since   time.Duration // since when next is to come
}

// begin starts an epoch. An earlier sequencer may have enforced all that is in the log.
func (f *fence) begin(coming uint64) { *f = fence{version: coming} }

// raise raises the fence as far as all sessions have promised. After fenceWait it does not wait for them any
// more.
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

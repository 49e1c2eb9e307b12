package sequencer

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// SessionID names a node's session. Incarnation rises with each start of the node's process, and N with each
// session of that process. A node has one session at a time, and the sequencer serves only its newest one.
type SessionID struct {
	Node        ids.NodeID
	Incarnation uint64
	N           uint64
}

// Registration says that a node leads Range in Term, at Generation of the range's descriptor. A range that
// came from a split also names its parent, and the generation that the parent had before the split. It does
// so until the parent is known to have registered above that generation.
type Registration struct {
	Range            ids.RangeID
	Term             uint64
	Generation       ids.Generation
	Parent           ids.RangeID
	ParentGeneration ids.Generation
}

// Request is one exchange. Seq 0 opens the session and requests nothing. The others count from 1 without a
// gap.
type Request struct {
	Session SessionID
	Seq     uint64
	Epoch   uint64 // the session's; unknown (0) in the opening request
	Ack     uint64 // the greatest Seq whose answer the node has processed
	Wanted  int64
	// Registrations are processed before the revisions of the same exchange are given out.
	Registrations []Registration
	// AuthLeast is the least version of users and roles by which something in this request was permitted.
	// From the next request on, it is at least AuthPromise.
	AuthLeast, AuthPromise uint64
	// Local says that all wanted revisions will be used only in the ranges that asked for them.
	Local bool
	// WantsActivity asks for Answer.Activity.
	WantsActivity bool
	// OffersProof says that the node can prove the response itself.
	OffersProof bool
	// Vouched is not sent. The sequencer's driver sets it if its replica has vouched for its term after the
	// request arrived. Only then can an offer be accepted.
	Vouched *vouch.Authority
}

// Refusal is the reason why a request was refused. The session is then over.
type Refusal uint8

// The refusals.
const (
	Served       Refusal = iota
	NotSequencer         // this node is not the sequencer (any more)
	BadSession           // unknown, replaced, of another epoch, or out of order
)

// Standing says that a registration of the asking session does not count. Only a registration with at least
// this Term and Generation does.
type Standing struct {
	Range      ids.RangeID
	Term       uint64
	Generation ids.Generation
}

// Answer answers one Request.
type Answer struct {
	Refusal Refusal
	Leader  ids.NodeID // with NotSequencer: the node that may be the sequencer, or 0
	Epoch   uint64
	Term    uint64 // of the placement group, if the answer opens a session; earlier releases send none
	// Current is the greatest revision given out before this answer. The answer's own revisions are Current+1
	// … Current+Wanted.
	Current ids.Revision
	// Standings names every registration of the session that does not count. It is computed in one step with
	// Current. Each standing is repeated until the node has acknowledged an answer that contained it. The
	// slice is shared and must not be changed.
	Standings []Standing
	Fresh     Fresh
	// AuthFence is the least version of users and roles that counted when Current was current. AuthOld means
	// that the request's AuthLeast is below it: then the answer has no revisions.
	AuthFence uint64
	AuthOld   bool
	// Pacing is the least interval between two exchanges of the node. The driver of a busy sequencer sets it.
	Pacing time.Duration
	// Unproven is set if the node has to prove the response.
	Unproven *vouch.Authority
	// Activity is computed in one step with Current. Earlier releases send none.
	Activity *nodeclaim.Activity
}

// Fresh holds the values that every answer carries, because all nodes must know them at once.
type Fresh struct {
	Floor           ids.Revision // F, the logical compaction floor; -1 before the first compaction
	Keep            ids.Revision // the least revision that a hold keeps; 0: there is no hold
	AuthRevision    uint64       // the version of users and roles to which the fence rises; see fence
	AuthVersion     uint64       // the newest version of users and roles
	SettingsVersion uint64
	// KeepsReplaced says that versions are kept that their own revision has replaced; it stays true.
	KeepsReplaced bool
	// EarlyEntries says that all nodes can replicate an entry during its proof; it stays true.
	EarlyEntries bool
}

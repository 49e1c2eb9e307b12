package sequencer

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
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
	// Conditions cover some of the Wanted revisions.
	Conditions []exchange.Condition
	// AuthLeast is the oldest version of users and roles that authorized anything in this request. AuthPromise is the
	// node's guarantee that AuthLeast is at least this in all later requests.
	AuthLeast, AuthPromise uint64
	// Local says that all wanted revisions will be used only in the ranges that asked for them.
	Local bool
	// WantsActivity asks for Answer.Activity.
	WantsActivity bool
	// OffersProof says that the node can itself prove that the sequencer was not deposed; see package vouch.
	OffersProof bool
	// Vouched is not sent. The sequencer's driver sets it if its replica has vouched for its term after the request
	// arrived. Only then can OffersProof be accepted.
	Vouched *vouch.Authority
}

// Refusal is the reason why a request was refused. The session is then over.
type Refusal uint8

// The refusals.
const (
	Served       Refusal = iota
	NotSequencer         // this node is not the sequencer (any more)
	BadSession           // the session is unknown, replaced or of another epoch, or the request is out of order
)

// Standing tells a node that its registration as the leader of Range is superseded. The sequencer accepts only one with
// at least this Term and Generation.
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
	Term    uint64 // of the placement group, if the answer opens a session
	// Current is the greatest revision given out before this answer. The answer's own revisions are Current+1
	// … Current+Wanted.
	Current ids.Revision
	// Lapsed says which of the request's conditions have failed. Their revisions do not count as Wanted.
	Lapsed []bool
	// Standings names every superseded registration of the session. It is read atomically with Current. Each standing
	// is repeated until the node has acknowledged an answer that contained it. The slice is shared and must not be
	// changed.
	Standings []Standing
	Fresh     Fresh
	// AuthFence is the oldest version of users and roles that the sequencer accepted when it read Current. AuthOld
	// means that the request's AuthLeast is below it: then the answer has no revisions.
	AuthFence uint64
	AuthOld   bool
	// Pacing is the least interval between two exchanges of the node. The driver of a busy sequencer sets it.
	Pacing time.Duration
	// Unproven is set if the requesting node has to prove that the sequencer was not deposed. It says which voters to
	// ask.
	Unproven *vouch.Authority
	// Activity is read atomically with Current.
	Activity *nodeclaim.Activity
}

// Fresh holds the cluster-wide values that every answer carries, because all nodes must learn of changes at once.
type Fresh struct {
	Floor           ids.Revision // the compaction revision that clients see; -1 before the first compaction
	Keep            ids.Revision // the oldest revision that a backup or snapshot holds; 0: none
	AuthRevision    uint64       // the last version of users and roles that took access away; fence rises to it
	AuthVersion     uint64       // the newest version of users and roles
	SettingsVersion uint64
	FloorsVersion   uint64 // of the tenants' floors
}

package model

// Terms and epochs are 0 or 1. If the placement group decides, each of its terms has the epoch of the same number.
const (
	unregistered = -1
	ceiling      = 10 // where the second epoch starts
)

// An outcome is a commit's revision, or one of these constants.
const (
	undecided = 0
	aborted   = -1
)

// messages is a set of messages.
type messages uint8

const (
	commitRequest messages = 1 << iota
	finishRequest
	committedReply
	abortedReply // also UNKNOWN, which the coordinator treats in the same way
	resolveCommit
	resolveAbort
)

// decider is a leader of the anchor's range or of the placement group.
type decider struct {
	ready    bool // it has applied an entry of its term
	open     bool // it has the attempt, or the anchor's lock, in memory
	proposed int8 // the outcome that it has numbered or appended, but not committed
	stored   int8 // the outcome that it has applied
}

// holder is a leader of the compared range.
type holder struct {
	epoch  int8 // in which it is registered
	locked bool
}

// observation is the compared range's reply to Prepare.
type observation struct {
	done, sawPut bool
	term, epoch  int8
}

// put is the competing write. Its revision is zero until the sequencer assigns one.
type put struct {
	pending, committed bool
	term, revision     int8
}

// lock is the replicated state of the written range.
type lock uint8

const (
	unprepared lock = iota
	locked
	applied
	discarded
)

type state struct {
	sent     messages
	opened   bool // Open, or the anchor's Prepare, has succeeded
	inactive bool // the coordinator sends no more requests and ignores replies

	epoch   int8
	counter [2]int8 // by epoch
	highest [2]int8 // the compared range's highest registered term, by epoch

	deciderTerm, holderTerm int8
	deciders                [2]decider
	holders                 [2]holder
	read                    observation
	put                     put
	written                 lock
	floor                   int8 // the written range's commit-after bound

	// The history, for the invariants.
	committedAt, finishedAt, promised int8
	reportedAbort, committedTwice     bool
}

func initial() state {
	return state{
		counter:  [2]int8{1, ceiling},
		deciders: [2]decider{{ready: true}},
		holders:  [2]holder{1: {epoch: unregistered}},
	}
}

func (s *state) has(m messages) bool { return s.sent&m != 0 }

// store commits an outcome to the decider's log, and applies it on the current leader.
func (s *state) store(outcome int8) {
	s.deciders[s.deciderTerm].stored = outcome
	if outcome > 0 {
		s.committedTwice = s.committedAt > 0
		s.committedAt = outcome
	}
}

type invariant string

const (
	atomicity  invariant = "atomicity"
	atMostOnce invariant = "at most once"
	isolation  invariant = "the compared key is unchanged up to the revision"
	bounds     invariant = "no commit at or below a promised bound"
	freshness  invariant = "Finish confirms a current revision"
)

var invariants = []invariant{atomicity, atMostOnce, isolation, bounds, freshness}

func (s *state) violates(i invariant) bool {
	committed := s.committedAt > 0
	switch i {
	case atomicity:
		return committed && s.written == discarded || !committed && s.written == applied
	case atMostOnce:
		return committed && s.reportedAbort || s.committedTwice
	case isolation:
		r := max(s.committedAt, s.finishedAt)
		return r > 0 && s.read.sawPut != (s.put.committed && s.put.revision <= r)
	case bounds:
		return committed && s.committedAt <= s.promised
	case freshness:
		return s.finishedAt > 0 && s.finishedAt < s.floor
	}
	panic("unknown invariant " + i)
}

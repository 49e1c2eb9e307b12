package model

// A step changes the state, or returns false if it is not enabled. Its changes are then dropped.
type step struct {
	name string
	run  func(*world) bool
}

// world is a state under one variant of the protocol.
type world struct {
	state
	variant
	term int8 // of the leader that takes the step
}

var (
	globalSteps = []step{
		{"send Commit", func(w *world) bool { return w.request(commitRequest) }},
		{"send Finish", func(w *world) bool { return w.request(finishRequest) }},
		{"report a commit", (*world).reportCommit},
		{"report an abort", (*world).reportAbort},
		{"give up", func(w *world) bool { w.inactive = true; return true }},
		{"prepare the written range", (*world).prepareWritten},
		{"apply the write", func(w *world) bool { return w.resolveWritten(resolveCommit, applied) }},
		{"discard the write", func(w *world) bool { return w.resolveWritten(resolveAbort, discarded) }},
		{"elect a decider", (*world).electDecider},
		{"take over with the tail", func(w *world) bool { return w.takeOver(w.deciders[0].proposed) }},
		{"take over without the tail", func(w *world) bool { return w.takeOver(undecided) }},
		{"elect a holder", func(w *world) bool { w.holderTerm = 1; return true }},
		{"start an epoch", func(w *world) bool { w.epoch = 1; return !w.placement }},
		{"number the put", (*world).numberPut},
		{"commit the put", (*world).commitPut},
	}
	deciderSteps = []step{
		{"open", (*world).open},
		{"expire", (*world).expire},
		{"Commit", (*world).commit},
		{"commit the entry", (*world).commitEntry},
		{"Finish", (*world).finish},
		{"Query", func(w *world) bool { return w.query(false) }},
		{"Query with abort", func(w *world) bool { return w.query(true) }},
		{"Forget", (*world).forget},
	}
	holderSteps = []step{
		{"register", (*world).register},
		{"prepare the compared range", (*world).prepareCompared},
		{"unlock the compared key", (*world).unlock},
		{"evaluate the put", (*world).evaluatePut},
	}
)

func (w *world) request(m messages) bool {
	if w.inactive || !w.opened || !w.read.done || w.written == unprepared || w.has(commitRequest|finishRequest) {
		return false
	}
	w.sent |= m
	return true
}

func (w *world) reportCommit() bool {
	if w.inactive || !w.has(committedReply) {
		return false
	}
	w.inactive = true
	w.sent |= resolveCommit
	return true
}

func (w *world) reportAbort() bool {
	if w.inactive || w.has(commitRequest) && !w.has(abortedReply) {
		return false
	}
	w.inactive, w.reportedAbort = true, true
	w.sent |= resolveAbort
	return true
}

// mayPrepare reports whether the Prepares have been sent. An anchor's range gets its own in parallel with the others.
func (w *world) mayPrepare() bool { return !w.placement || w.opened || w.without == openFirst }

func (w *world) prepareWritten() bool {
	if w.written != unprepared || !w.mayPrepare() {
		return false
	}
	w.written, w.floor = locked, w.counter[w.epoch]
	w.promised = w.floor
	return true
}

func (w *world) resolveWritten(m messages, result lock) bool {
	if w.written != locked || !w.has(m) {
		return false
	}
	w.written = result
	return true
}

func (w *world) electDecider() bool {
	if w.deciderTerm == 1 {
		return false
	}
	w.deciderTerm = 1
	if w.without != durableOutcomes {
		w.deciders[1].stored = w.deciders[0].stored
	}
	return true
}

// takeOver commits the new leader's first entry. Until then, any entry of its predecessor may survive.
func (w *world) takeOver(tail int8) bool {
	if w.deciderTerm == 0 || w.deciders[1].ready {
		return false
	}
	w.deciders[1].ready = true
	if tail != undecided {
		w.store(tail)
	}
	if w.placement {
		w.epoch = 1
	}
	return true
}

func (w *world) decider() *decider { return &w.deciders[w.term] }

// current reports whether the decider can pass a ReadIndex or the fence: its successor has not started to serve.
func (w *world) current() bool { return w.decider().ready && (w.term == 1 || !w.deciders[1].ready) }

// provesAbsence reports whether the decider may conclude that an attempt that it does not know has not committed.
func (w *world) provesAbsence() bool {
	return (w.term == w.deciderTerm || w.without == proveAbsence) && (w.decider().ready || w.without == applyOwnTerm)
}

// sequencer returns the epoch that serves the decider. A placement leader uses its own, even if it is deposed.
func (w *world) sequencer() int8 {
	if w.placement {
		return w.term
	}
	return w.epoch
}

func (w *world) holds(epoch int8) bool {
	return (w.read.epoch == epoch || w.without == checkEpoch) &&
		(w.read.term == w.highest[epoch] || w.without == checkTerm)
}

func (w *world) open() bool {
	d := w.decider()
	if w.opened && w.without != openOnce || !d.ready || d.stored != undecided || d.proposed != undecided {
		return false
	}
	d.open, w.opened = true, true
	return true
}

func (w *world) expire() bool {
	w.decider().open = false
	return w.placement
}

func (w *world) commit() bool {
	d, epoch := w.decider(), w.sequencer()
	switch {
	case !w.has(commitRequest), d.proposed != undecided && w.without != commitWaits:
		return false
	case d.stored > 0:
		w.sent |= committedReply
	case d.stored == aborted:
		w.sent |= abortedReply
	case !d.open && w.without != commitNeedsOpen:
		w.sent |= abortedReply
		return w.provesAbsence()
	case !d.ready:
		return false
	case !w.holds(epoch) || w.counter[epoch] < w.floor:
		d.open = false
		w.sent |= abortedReply
	default:
		w.counter[epoch]++
		d.proposed = w.counter[epoch]
		if w.without == replyWhenApplied {
			w.sent |= committedReply
		}
	}
	return true
}

func (w *world) commitEntry() bool {
	d := w.decider()
	if d.proposed == undecided || w.term != w.deciderTerm {
		return false
	}
	w.store(d.proposed)
	d.open, d.proposed = false, undecided
	return true
}

func (w *world) finish() bool {
	d, epoch := w.decider(), w.sequencer()
	if !w.has(finishRequest) || !d.open || !w.current() && w.without != proveFinish {
		return false
	}
	d.open = false
	if !w.inactive && (w.holds(epoch) || w.without == finishChecksHolders) {
		w.finishedAt = w.counter[epoch]
	}
	return true
}

// query asks on behalf of a participant, which may have released its lock by the time that the request arrives.
func (w *world) query(abort bool) bool {
	d := w.decider()
	waits := abort && w.without != abortWaits || !abort && w.without != boundWaits
	switch {
	case w.written == unprepared && !w.read.done, d.proposed != undecided && waits:
		return false
	case d.stored > 0:
		w.sent |= resolveCommit
	case d.stored == aborted:
		w.sent |= resolveAbort
	case !d.open && (w.placement || abort && w.without == logAnchorAbort):
		w.sent |= resolveAbort
		return w.provesAbsence()
	case abort && d.open:
		d.open = false
		w.sent |= resolveAbort
	case abort:
		d.proposed = aborted
		return d.ready
	default:
		w.promised = max(w.promised, w.counter[w.sequencer()])
		return w.written == locked && (w.placement || w.current() || w.without == fenceBound)
	}
	return true
}

// forget does not wait for the compared range, because a deposed leader may keep its lock indefinitely.
func (w *world) forget() bool {
	w.decider().stored = undecided
	return w.term == w.deciderTerm && w.decider().ready &&
		(w.inactive || w.without == keepWhileActive) && (w.written != locked || w.without == keepUntilResolved)
}

func (w *world) register() bool {
	w.holders[w.term].epoch = w.epoch
	w.highest[w.epoch] = max(w.highest[w.epoch], w.term)
	return w.term == w.holderTerm || w.without == proveRegistration
}

func (w *world) prepareCompared() bool {
	h := &w.holders[w.term]
	busy := w.put.pending && w.put.term == w.term && w.without != drainWrites
	if w.read.done || !w.mayPrepare() || h.epoch == unregistered || busy {
		return false
	}
	h.locked = true
	w.read = observation{done: true, sawPut: w.put.committed && w.put.term <= w.term, term: w.term, epoch: h.epoch}
	return true
}

func (w *world) unlock() bool {
	w.holders[w.term].locked = false
	return w.has(resolveCommit|resolveAbort) || w.without == lockUntilResolved
}

func (w *world) evaluatePut() bool {
	if w.put != (put{}) || w.holders[w.term].locked {
		return false
	}
	w.put = put{pending: true, term: w.term}
	return true
}

func (w *world) numberPut() bool {
	if !w.put.pending || w.put.revision != 0 {
		return false
	}
	w.counter[w.epoch]++
	w.put.revision = w.counter[w.epoch]
	return w.holders[w.put.term].epoch == w.epoch || w.without == registerFirst
}

// commitPut lets the entry of a deposed leader survive until its successor starts to serve.
func (w *world) commitPut() bool {
	w.put.pending, w.put.committed = false, true
	return w.put.revision != 0 && (w.put.term == 1 || w.holders[1].epoch == unregistered)
}

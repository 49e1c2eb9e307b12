package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/router"
)

// writeCheck is one condition for sending a write to its range.
type writeCheck struct {
	// await waits until the write passes, or returns the client's error.
	await func(*pendingWrite) error
	// once exempts a retry, which has already passed the check on the fast path.
	once bool
	// try is await for the fast path. Its functions never block, and return false if await has to decide.
	try tryFuncs
}

// The fast path goes through the checks in three passes, so that a write which falls back to await is not counted twice.
const (
	passInspect = iota // has no effect
	passReserve        // takes what can be given back
	passCharge         // cannot be undone, so only its first function may fail
	passCount
)

type tryFuncs [passCount]func(*pendingWrite) bool

// writeChecks admits every Put, DeleteRange and Txn. Rate limits come before the turn and the memory, so that a write
// holds neither while it is throttled.
var writeChecks = []writeCheck{
	{ // prefixes that an adoption has closed
		await: func(w *pendingWrite) error { return w.svc.checkOpen(w.ctx, w.m.Op) },
		try:   tryFuncs{passInspect: func(w *pendingWrite) bool { return w.svc.adoptions.AdmitNow(w.m.Op) }},
	},
	{ // rate quotas
		await: func(w *pendingWrite) error { return w.svc.quotas.admit(w.ctx, w.m.Op) },
		once:  true,
		try:   tryFuncs{passCharge: func(w *pendingWrite) bool { return w.svc.quotas.admitNow(w.ctx, w.m.Op) }},
	},
	{ // the disk bandwidth of the replicas
		await: func(w *pendingWrite) error { return w.svc.awaitDisks(w.ctx, w.m, w.size) },
		once:  true,
		try: tryFuncs{
			passInspect: func(w *pendingWrite) bool { return w.svc.throttle.Clear(writtenSpans(w.m), w.size) },
			passCharge:  func(w *pendingWrite) bool { w.svc.throttle.Charge(writtenSpans(w.m), w.size); return true },
		},
	},
	{await: (*pendingWrite).awaitTurn, once: true, try: tryFuncs{passReserve: (*pendingWrite).tryTurn}},
	{await: (*pendingWrite).awaitMemory, try: tryFuncs{passReserve: (*pendingWrite).tryMemory}},
	{ // disk space; last, because it may call other nodes
		await: func(w *pendingWrite) error { return w.svc.checkSpace(w.ctx, w.m.Op) },
		try:   tryFuncs{passInspect: func(w *pendingWrite) bool { return len(w.svc.cluster.Alarms()) == 0 }},
	},
}

// pendingWrite is a write on its way through writeChecks, with what it has reserved.
type pendingWrite struct {
	svc  *Services
	ctx  context.Context
	m    *router.Mutation
	size int

	turn               inflight.Ticket
	memory             budget.Grant
	hasTurn, hasMemory bool
}

// await admits the write or rejects it. Either way, the caller must call done.
func (w *pendingWrite) await() error {
	for _, c := range writeChecks {
		if c.once && w.m.First != nil {
			continue
		}
		if err := c.await(w); err != nil {
			return err
		}
	}
	return nil
}

// try admits the write if that needs no waiting. Otherwise the write holds nothing afterwards, and needsTurn reports
// whether it has stopped for lack of a turn.
func (w *pendingWrite) try() (admitted, needsTurn bool) {
	for pass := range passCount {
		for _, c := range writeChecks {
			if try := c.try[pass]; try != nil && !try(w) {
				w.releaseMemory()
				w.turn.Cancel()
				return false, pass == passReserve && !w.hasTurn
			}
		}
	}
	return true, false
}

func (w *pendingWrite) done(err error) {
	w.releaseMemory()
	if w.hasTurn {
		w.turn.Done(err)
	}
}

func (w *pendingWrite) cost() int64         { return mutationCost(w.m, w.size) }
func (w *pendingWrite) lane() inflight.Lane { return mutationLane(w.svc.client, w.m, w.size) }
func (w *pendingWrite) bytes() int64        { return requestBytes + writeCopies*int64(w.size) }

func (w *pendingWrite) awaitTurn() (err error) {
	w.turn, err = w.svc.awaitMutation(w.ctx, w.m, w.size)
	w.hasTurn = err == nil
	return err
}

func (w *pendingWrite) tryTurn() bool {
	if !w.hasTurn {
		w.turn, w.hasTurn = w.svc.gate.TryAdmit(w.ctx, w.cost(), w.lane)
	}
	return w.hasTurn
}

func (w *pendingWrite) awaitMemory() (err error) {
	w.memory, err = w.svc.admit(w.ctx, budget.Writes, w.bytes())
	w.hasMemory = err == nil
	return err
}

func (w *pendingWrite) tryMemory() bool {
	w.memory, w.hasMemory = w.svc.memory.TakeNow(budget.Writes, w.bytes())
	return w.hasMemory
}

func (w *pendingWrite) releaseMemory() {
	if w.hasMemory {
		w.memory.Done()
	}
}

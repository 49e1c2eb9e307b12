package nodeclaim

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func spanOf(from, to int) ids.Span { return ids.Span{Start: []byte{byte(from)}, End: []byte{byte(to)}} }

const modelRanges = 12

// model is a node with a table, a sequencer, and callers that get their responses late, out of order or not at all.
type model struct {
	t       *testing.T
	rng     *rand.Rand
	table   Table
	counter ids.Revision
	tenure  Tenure
	leaders [modelRanges]modelLeader

	mu      sync.Mutex // the table's timers answer too
	mirrors []*mirror
}

type modelLeader struct {
	entry  *Entry
	tenure Tenure
	log    []ids.Revision // the revision of each applied entry
	flying []flight
	// lost is the least revision that a successor on another node may have used; 0: there is none.
	lost ids.Revision
}

type flight struct{ current, rev ids.Revision }

type mirror struct {
	span     ids.Span
	cursor   Cursor
	covered  map[ids.RangeID]uint64
	inFlight []*Claim
}

func (m *model) publish(l *modelLeader) {
	p := Progress{Tenure: l.tenure, Index: uint64(len(l.log)), Hold: NoHold}
	if len(l.flying) > 0 {
		p.Hold, p.Locked = l.flying[0].current, l.flying[0].rev%3 == 0
	}
	m.table.Publish(l.entry, p)
}

// write gets a revision. Callers may ask before the leader publishes.
func (m *model) write(l *modelLeader) {
	if len(l.flying) == 0 {
		m.table.Hold(l.entry)
	}
	l.flying = append(l.flying, flight{m.counter, m.counter + 1})
	m.table.Note(m.counter, m.tenure)
	m.counter++
	if l.tenure = m.tenure; m.rng.IntN(2) == 0 {
		m.table.Note(m.counter, m.tenure)
		m.ask(m.mirrors[0])
	}
	m.publish(l)
}

func (m *model) ask(r *mirror) {
	req := Request{Span: r.span, Since: r.cursor, Need: 1 + ids.Revision(m.rng.Int64N(int64(m.counter)*2))}
	need := min(req.Need, m.table.Current())
	tenure := m.tenure
	m.table.Await(req, 5*time.Millisecond, func(c *Claim) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if r.inFlight = append(r.inFlight, c); c.Revision < need && tenure == m.tenure {
			m.t.Errorf("the claim reaches %d, not %d", c.Revision, need)
		}
	})
}

func (m *model) receive(r *mirror) (covered int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(r.inFlight) == 0 {
		return 0
	}
	k := m.rng.IntN(len(r.inFlight))
	c := r.inFlight[k]
	if r.inFlight = slices.Delete(r.inFlight, k, k+1); !c.Follows(r.cursor) {
		return 0
	}
	if r.cursor = c.Cursor; c.Full() {
		clear(r.covered)
	}
	for _, x := range c.Changes {
		if delete(r.covered, x.ID); x.State == Covered {
			r.covered[x.ID] = x.Index
		}
	}
	for id, index := range r.covered {
		l := &m.leaders[id]
		final := func(rev ids.Revision) bool { return rev > 0 && rev <= c.Revision }
		if slices.ContainsFunc(l.log[index:], final) || final(l.lost) ||
			slices.ContainsFunc(l.flying, func(f flight) bool { return final(f.rev) }) {
			m.t.Fatalf("range %d has an event up to %d that is not in its log up to %d", id, c.Revision, index)
		}
	}
	return len(r.covered)
}

func (m *model) step(supersede bool) (covered int) {
	i, r := m.rng.IntN(modelRanges), m.mirrors[m.rng.IntN(len(m.mirrors))]
	switch l, p := &m.leaders[i], m.rng.IntN(1000); {
	case l.entry == nil: // it is elected, and has applied what its predecessors wrote
		m.counter++
		l.log, l.lost, l.flying = append(l.log, l.lost, m.counter), 0, nil
		l.entry, l.tenure = m.table.Add(ids.RangeID(i), spanOf(i, i+1)), m.tenure
		m.publish(l)
	case p < 100 || l.lost > 0 && p < 300:
		m.table.Remove(l.entry)
		for _, f := range l.flying {
			l.log = append(l.log, f.rev)
		}
		m.counter++
		l.entry, l.flying, l.log = nil, nil, append(l.log, m.counter)
	case p < 103 && supersede && l.lost == 0:
		m.counter++
		m.tenure.Standings, l.lost = m.tenure.Standings+1, m.counter
	case p < 250 && l.lost == 0:
		m.write(l)
	case p < 480 && len(l.flying) > 0:
		l.log, l.flying = append(l.log, l.flying[0].rev), l.flying[1:]
		m.publish(l)
	case p < 500:
		time.Sleep(time.Duration(m.rng.IntN(3000)) * time.Millisecond / time.Duration(1+m.rng.IntN(500)))
		synctest.Wait()
	case p < 700:
		m.table.Note(m.counter, m.tenure)
		m.ask(r)
	default:
		return m.receive(r)
	}
	return 0
}

// TestMirrors: every claim reaches the needed revision, and the ranges that a caller takes for covered have no event
// up to that revision beyond their listed index.
func TestMirrors(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			m := &model{t: t, rng: rand.New(rand.NewPCG(seed, 0)), counter: 1, tenure: Tenure{Session: 1}}
			for _, span := range []ids.Span{spanOf(0, modelRanges), spanOf(3, 6)} {
				m.mirrors = append(m.mirrors, &mirror{span: span, covered: map[ids.RangeID]uint64{}})
			}
			covered := 0
			for range 20000 {
				covered += m.step(seed%2 == 0)
			}
			if n := m.table.entries.Len(); n > removedMin+modelRanges || covered < 3000 {
				t.Errorf("seed %d: %d entries for %d leaders; ranges were covered %d times", seed, n, modelRanges, covered)
			}
			time.Sleep(2 * StuckAfter)
		})
	}
}

// TestHoldsAreWaitedFor: a claim waits for a write in its span, but not for long, and not for other spans.
func TestHoldsAreWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		tenure := Tenure{Session: 1}
		table.Note(9, tenure)
		e := table.Add(1, spanOf(1, 2))
		await := func(span ids.Span) (c *Claim, took time.Duration) {
			began, answer := time.Now(), make(chan *Claim, 1)
			table.Await(Request{Span: span, Need: 9}, 20*time.Millisecond, func(c *Claim) { answer <- c })
			return <-answer, time.Since(began)
		}
		for _, c := range []struct {
			name    string
			span    ids.Span
			p       Progress
			applied time.Duration // 0: never
			took    time.Duration
			covered int
		}{
			{"another span", spanOf(2, 3), Progress{Hold: 4}, 0, 0, 0},
			{"a write", spanOf(0, 3), Progress{Hold: 5}, 300 * time.Millisecond, 300 * time.Millisecond, 1},
			{"a lock", spanOf(0, 3), Progress{Hold: 6, Locked: true}, 0, 20 * time.Millisecond, 0},
			{"no quorum", spanOf(0, 3), Progress{Hold: 7}, 0, StuckAfter, 0},
			{"a later write", spanOf(0, 3), Progress{Hold: 9}, 0, 0, 1},
		} {
			c.p.Tenure = tenure
			if table.Publish(e, c.p); c.applied > 0 {
				time.AfterFunc(c.applied, func() { table.Publish(e, Progress{Tenure: tenure, Index: 1, Hold: NoHold}) })
			}
			if claim, took := await(c.span); claim.Revision != 9 || took != c.took || len(claim.Changes) != c.covered {
				t.Errorf("%s: %+v after %v", c.name, claim, took)
			}
		}
	})
}

// TestCursorEndsWithRemovals: a caller that has missed removals which the table has forgotten gets all ranges again.
func TestCursorEndsWithRemovals(t *testing.T) {
	var table Table
	var last *Claim
	table.Await(Request{}, 0, func(c *Claim) { last = c })
	for range removedMin {
		table.Remove(table.Add(1, spanOf(1, 2)))
	}
	if table.Await(Request{Since: last.Cursor}, 0, func(c *Claim) { last = c }); !last.Full() {
		t.Errorf("the claim continues from %v", last.Since)
	}
}

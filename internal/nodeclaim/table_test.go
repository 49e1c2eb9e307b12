package nodeclaim

import (
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func spanOf(from, to int) ids.Span { return ids.Span{Start: []byte{byte(from)}, End: []byte{byte(to)}} }

// mirror is a caller. It gets responses late, out of order or not at all.
type mirror struct {
	span     ids.Span
	cursor   Cursor
	idle     map[ids.RangeID]uint64
	inFlight []response
}

// response is a claim, with the ranges that were idle when it was made.
type response struct {
	claim *Claim
	idle  map[ids.RangeID]uint64
}

func (m *mirror) apply(c *Claim) {
	if c.Full() {
		clear(m.idle)
	}
	for _, r := range c.Changes {
		if delete(m.idle, r.ID); r.State == Idle {
			m.idle[r.ID] = r.Index
		}
	}
	m.cursor = c.Cursor
}

// TestMirrors: after each claim that it applies, a caller knows exactly the ranges that were idle in its span.
func TestMirrors(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var table Table[int]
		var leaders [12]struct {
			entry  *Entry[int]
			index  uint64
			tenure Tenure // in which it is idle
		}
		tenure := Tenure{Session: 1}
		mirrors := []*mirror{
			{span: spanOf(0, 12), idle: map[ids.RangeID]uint64{}}, {span: spanOf(3, 6), idle: map[ids.RangeID]uint64{}},
		}
		for step := range 20000 {
			i, m := rng.IntN(len(leaders)), mirrors[rng.IntN(len(mirrors))]
			switch l, p := &leaders[i], rng.IntN(1000); {
			case l.entry == nil:
				l.entry = table.Add(i, ids.RangeID(i), spanOf(i, i+1))
			case p < 100:
				table.Remove(l.entry)
				l.entry, l.tenure = nil, Tenure{}
			case p < 200:
				table.SetBusy(l.entry)
				l.index, l.tenure = l.index+1, Tenure{}
			case p < 500:
				table.SetIdle(l.entry, l.index, tenure)
				l.tenure = tenure
			case p < 502 && seed%2 == 0:
				tenure.Standings++
			case p < 740:
				r := response{idle: map[ids.RangeID]uint64{}}
				r.claim, _ = table.Changes(m.span, m.cursor, tenure)
				for i, l := range leaders {
					if l.tenure == tenure && m.span.Overlaps(spanOf(i, i+1)) {
						r.idle[ids.RangeID(i)] = l.index
					}
				}
				m.inFlight = append(m.inFlight, r)
			case len(m.inFlight) > 0:
				k := rng.IntN(len(m.inFlight))
				r := m.inFlight[k]
				m.inFlight = append(m.inFlight[:k], m.inFlight[k+1:]...)
				if !r.claim.Follows(m.cursor) {
					continue
				}
				if m.apply(r.claim); !maps.Equal(m.idle, r.idle) {
					t.Fatalf("seed %d, step %d: the caller takes %v for idle, want %v", seed, step, m.idle, r.idle)
				}
			}
		}
		if n := table.entries.Len(); n > removedMin+len(leaders) {
			t.Fatalf("seed %d: the table has %d entries for %d leaders", seed, n, len(leaders))
		}
	}
}

package sequencer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// table is what an epoch's sequencer knows of range leaders and sessions. Within the epoch, the entry of a
// range is never dropped, because the highest term that ever registered decides.
type table struct {
	ranges   map[ids.RangeID]*entry
	sessions map[ids.NodeID]*session
}

// entry is the registration of a range.
type entry struct {
	term uint64 // the highest registered term
	// generation is the lowest descriptor generation that is accepted. Once a range split off this one has registered,
	// it excludes the generations before that split.
	generation ids.Generation
	registered ids.Generation // the generation that holder registered
	node       ids.NodeID     // the node of holder, which leads in term
	holder     *session       // the session that registered term
}

// session is a node's newest session.
type session struct {
	id   SessionID
	next uint64 // the Seq expected
	// promised is the node's Request.AuthPromise: it no longer authorizes requests with older users and roles.
	promised uint64
	// notices are the superseded registrations of this session, oldest first, until the node has acknowledged them.
	// Answers share the slice, so its elements never change. A notice stays true after the node has registered again,
	// because it only names the least term and generation that are accepted.
	notices []Standing
	// The answer to request toldIn was the first to contain all of notices[:told].
	told   int
	toldIn uint64
}

func newTable() table {
	return table{ranges: map[ids.RangeID]*entry{}, sessions: map[ids.NodeID]*session{}}
}

// admit returns the session of a request, or opens it. It checks that the request is the next one of the
// node's newest session in this epoch.
func (t *table) admit(req *Request, epoch uint64) (*session, bool) {
	cur := t.sessions[req.Session.Node]
	if req.Seq == 0 {
		return t.open(cur, req.Session)
	}
	if cur == nil || cur.id != req.Session || req.Epoch != epoch || req.Seq != cur.next {
		return nil, false
	}
	cur.next = req.Seq + 1
	return cur, true
}

func (t *table) open(cur *session, id SessionID) (*session, bool) {
	if cur != nil && (id.Incarnation < cur.id.Incarnation || id.Incarnation == cur.id.Incarnation && id.N <= cur.id.N) {
		return nil, false // a late request
	}
	s := &session{id: id, next: 1}
	t.sessions[id.Node] = s
	return s, true
}

// register records a range's leader, unless its term or generation is outdated. The session that loses out, this one or
// the range's previous one, gets a notice that its registration is superseded.
func (t *table) register(s *session, r Registration) {
	if r.Parent != 0 {
		t.supersedeParent(r)
	}
	e := t.entry(r.Range)
	switch {
	case r.Term < e.term, r.Generation < e.generation:
		s.note(r.Range, e.term, e.generation)
		return
	case r.Term == e.term && e.node != 0 && e.node != s.id.Node:
		// Two leaders in one term are impossible in Raft, so reject both.
		s.note(r.Range, r.Term+1, e.generation)
		e.holder.note(r.Range, r.Term+1, e.generation)
		return
	}
	if e.holder != nil && e.holder != s && r.Term > e.term {
		e.holder.note(r.Range, r.Term, e.generation)
	}
	e.term, e.registered, e.node, e.holder = r.Term, r.Generation, s.id.Node, s
}

// supersedeParent stops the leader of the parent range from serving the keys that were split off. That leader is
// accepted again once its generation shows that it has applied the split.
func (t *table) supersedeParent(child Registration) {
	p := t.entry(child.Parent)
	if p.generation > child.ParentGeneration {
		return
	}
	p.generation = child.ParentGeneration + 1
	if p.holder != nil && p.registered < p.generation {
		p.holder.note(child.Parent, p.term, p.generation)
	}
}

func (t *table) entry(r ids.RangeID) *entry {
	e := t.ranges[r]
	if e == nil {
		e = &entry{}
		t.ranges[r] = e
	}
	return e
}

func (s *session) note(r ids.RangeID, term uint64, gen ids.Generation) {
	s.notices = append(s.notices, Standing{r, term, gen})
}

// standings returns the notices for the answer to req. It drops those that the node has processed. It takes
// constant time, even for a node that has lost all its ranges.
func (s *session) standings(req *Request) []Standing {
	if s.toldIn <= req.Ack {
		if s.notices = s.notices[s.told:]; len(s.notices) == 0 {
			s.notices = nil
		}
		s.told, s.toldIn = len(s.notices), 0
		if s.told > 0 {
			s.toldIn = req.Seq
		}
	}
	return slices.Clip(s.notices)
}

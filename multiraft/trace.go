package multiraft

import (
	"github.com/pontoon-kv/pontoon/internal/rafttrace"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// trace reports a point in the group's turn to Config.Trace.
func (g *Group) trace(p rafttrace.Point, entries []*raftpb.Entry) {
	if trace := g.host.cfg.Trace; trace != nil {
		trace(rafttrace.Event{Point: p, Replica: g.replica, Range: g.Descriptor(), Entries: entries, Term: g.status.Term})
	}
}

// traceElected reports a new leader, whose log ends with its first own entry.
func (g *Group) traceElected() {
	if g.host.cfg.Trace == nil {
		return
	}
	before := g.status.TermStart - 1
	if term, err := g.log.Term(before); err == nil {
		g.trace(rafttrace.Elected, []*raftpb.Entry{{Index: &before, Term: &term}})
	}
}

// trace reports a point to Config.Trace, once for each job that has something to sync.
func (w *logWriter) trace(p rafttrace.Point, jobs []appendJob) {
	trace := w.host.cfg.Trace
	if trace == nil {
		return
	}
	for i := range jobs {
		if a := &jobs[i]; a.sync {
			m := a.from.members
			trace(rafttrace.Event{Point: p, Replica: m.self, Range: m.desc.Load(), Entries: a.entries})
		}
	}
}

// traceInstall reports a point in the installation of a snapshot to Config.Trace.
func (h *Host) traceInstall(p rafttrace.Point, s *storage.RangeState) {
	if trace := h.cfg.Trace; trace != nil {
		trace(rafttrace.Event{Point: p, Replica: s.Replica, Range: s.Descriptor})
	}
}

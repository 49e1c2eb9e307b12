package multiraft

import (
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// tracer reports the points of a group's turn.
type tracer struct {
	trace   rafttrace.Func // Config.Trace; may be nil
	members *members
}

func (t *tracer) emit(p rafttrace.Point, term uint64, entries []*raftpb.Entry) {
	if t.trace != nil {
		t.trace(rafttrace.Event{Point: p, Replica: t.members.self, Range: t.members.desc.Load(), Entries: entries, Term: term})
	}
}

// elected reports a new leader, with the entry before its first own one.
func (t *tracer) elected(s *Status, log *raftlog.Log) {
	if t.trace == nil {
		return
	}
	before := s.TermStart - 1
	if term, err := log.Term(before); err == nil {
		t.emit(rafttrace.Elected, s.Term, []*raftpb.Entry{{Index: &before, Term: &term}})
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

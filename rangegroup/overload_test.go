package rangegroup

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"google.golang.org/protobuf/proto"
)

func TestAbandonedWriteIsDropped(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, abandon := range map[string]func(*pipeline.Proposal){
		"canceled": func(p *pipeline.Proposal) { p.Context = canceled },
		"expired":  func(p *pipeline.Proposal) { p.Timeout, p.Arrived = time.Second, p.Arrived.Add(-2*time.Second) },
	} {
		w := newStepWorld(t)
		w.prepared(4, 1, "m")
		var got error
		r := w.ranges[1].leader()
		p := r.propose(putOf("m", "abandoned"), 1, func(_ proto.Message, err error) { got = err })
		r.inbox.pushWrite(p)
		next := w.begins(4, putOf("m", "next"))
		abandon(p)
		w.do(4, resolveOf(1, "m", 0))
		if w.answered(next); !errors.As(got, new(*ids.NotAppendedError)) {
			t.Errorf("%s: error %v", name, got)
		}
	}
}

// TestSlowEvaluationEndsTheBatch: otherwise the leader would miss its heartbeats.
func TestSlowEvaluationEndsTheBatch(t *testing.T) {
	w := newStepWorld(t)
	r := w.ranges[1].leader()
	var puts []*pending
	for range 100 {
		puts = append(puts, w.start(4, putOf("m", "v")))
	}
	before, now, spent := r.waits.index.Load(), r.host.pipelines.Now, time.Duration(0)
	r.host.pipelines.Now = func() time.Time {
		spent = min(spent+60*time.Millisecond, 3*time.Second)
		return now().Add(spent)
	}
	w.pump()
	for _, p := range puts {
		w.answered(p)
	}
	if entries := r.waits.index.Load() - before; entries < 2 {
		t.Errorf("the puts took %d entries", entries)
	}
}

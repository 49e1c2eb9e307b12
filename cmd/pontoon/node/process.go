package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bundle"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/common/expfmt"
	"go.uber.org/zap"
)

// locks are the locks of transactions in ranges that this node leads.
type locks struct{ n *Node }

var _ api.Locks = locks{}

func (l locks) Held(ctx context.Context, least time.Duration) (held []rangegroup.Held, silent int) {
	return l.n.ranges.Held(ctx, least)
}

func (l locks) Outlook(h *rangegroup.Held) string { return l.n.frontend.txns.Outlook(h) }

// process gives the Admin service access to the node's process, for debugging.
type process struct{ n *Node }

var _ api.Process = process{}

func (p process) Log(r *pontoonpb.NodeLogRequest) (*pontoonpb.NodeLogResponse, error) {
	lines := p.n.cfg.Lines
	if lines == nil {
		return nil, errors.New("this node has no log of its own")
	}
	if r.Level != "" {
		d := time.Duration(r.ForMs) * time.Millisecond
		level, err := loglines.ParseOverride(r.Level, d)
		if err != nil {
			return nil, err
		}
		if err := lines.SetFor(level, d); err != nil {
			return nil, err
		}
		p.n.log.Warn("log level changed by an operator",
			zap.Stringer("to", level), zap.Duration("for", d))
	}
	now, usual, left := lines.State()
	return &pontoonpb.NodeLogResponse{
		Level: now.String(), Usual: usual.String(), LeftMs: left.Milliseconds(),
	}, nil
}

// part is a part of a debug bundle.
type part struct {
	name, what string
	make       func(context.Context) ([]byte, error)
}

// at adapts a function that returns at once, and so needs no context, to a part of a debug bundle.
func at(make func() ([]byte, error)) func(context.Context) ([]byte, error) {
	return func(context.Context) ([]byte, error) { return make() }
}

// parts lists the parts that this node has.
func (p process) parts() []part {
	n := p.n
	all := []part{
		{"goroutines.txt", "goroutine stack traces", at(bundle.Goroutines)},
		{"heap.pprof", "heap profile, for go tool pprof", at(bundle.Heap)},
		{"cpu.pprof", "5s CPU profile, for go tool pprof", bundle.CPU},
		{"limits.txt", "kernel and container limits", at(func() ([]byte, error) {
			return bundle.Limits(n.cfg.DataDir), nil
		})},
		{"engine.txt", "storage engine levels", at(p.engineText)},
		{"metrics.txt", "its metrics", at(p.metricsText)},
	}
	if lines := n.cfg.Lines; lines != nil {
		last := at(func() ([]byte, error) { return lines.Last(), nil })
		all = append(all, part{"log.json", "recent log lines", last})
	}
	if settings := n.cfg.Settings; settings != nil {
		given := at(func() ([]byte, error) { return settings(), nil })
		all = append(all, part{"settings.txt", "startup configuration", given})
	}
	return all
}

func (p process) Parts() (all []*pontoonpb.DebugPart) {
	for _, part := range p.parts() {
		all = append(all, &pontoonpb.DebugPart{Name: part.name, What: part.what})
	}
	return all
}

func (p process) Part(ctx context.Context, name string) ([]byte, error) {
	for _, part := range p.parts() {
		if part.name == name {
			return part.make(ctx)
		}
	}
	return nil, fmt.Errorf("unknown debug bundle part %q", name)
}

func (p process) engineText() ([]byte, error) {
	var out bytes.Buffer
	for _, e := range []struct {
		name string
		*storage.Engine
	}{{"data", p.n.data}, {"placement", p.n.placementEngine}} {
		fmt.Fprintf(&out, "== %s\n%s\n", e.name, e.Levels())
	}
	return out.Bytes(), nil
}

func (p process) metricsText() ([]byte, error) {
	if p.n.cfg.Gatherer == nil {
		return nil, errors.New("this node has no metrics")
	}
	families, err := p.n.cfg.Gatherer.Gather()
	var out bytes.Buffer
	enc := expfmt.NewEncoder(&out, expfmt.NewFormat(expfmt.TypeTextPlain))
	for _, f := range families { // use whatever was gathered, even after an error
		err = errors.Join(err, enc.Encode(f))
	}
	return out.Bytes(), err
}

package problem

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
)

// These limit the size of a report.
const (
	listedMax    = 32
	textBytesMax = 1024
)

// Board has a node's current problems. The node sends them to the placement leader with every report, and adds them to
// the statuses that it serves, so pontoon cluster status shows them even without quorum. A problem's text follows the name
// of its node and a colon. That is this node, unless the problem names a peer.
//
// The zero value is ready for concurrent use.
type Board struct {
	mu      sync.Mutex
	set     map[string][]*pontoonpb.Problem // guarded by mu
	sources []func() []*pontoonpb.Problem   // guarded by mu
}

// Set replaces the problems that are stored under a key of the caller's choice. Without problems, it clears them.
func (b *Board) Set(key string, problems ...*pontoonpb.Problem) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(problems) == 0 {
		delete(b.set, key)
		return
	}
	if b.set == nil {
		b.set = map[string][]*pontoonpb.Problem{}
	}
	b.set[key] = problems
}

// Watch adds a function that derives problems from state that exists anyway. Any goroutine may call it, and it must not block.
func (b *Board) Watch(source func() []*pontoonpb.Problem) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sources = append(b.sources, source)
}

// WatchError reports a problem while check returns an error, which is appended to its text. check must not block.
func (b *Board) WatchError(check func() error, k *Kind, text string, values ...string) {
	b.Watch(func() []*pontoonpb.Problem {
		err := check()
		if err == nil {
			return nil
		}
		return []*pontoonpb.Problem{k.New(text+": "+err.Error(), values...)}
	})
}

// List returns the current problems, with warnings last.
func (b *Board) List() (out []*pontoonpb.NodeProblem) {
	b.mu.Lock()
	all, sources := slices.Concat(slices.Collect(maps.Values(b.set))...), b.sources
	b.mu.Unlock()
	for _, source := range sources {
		all = append(all, source()...)
	}
	slices.SortFunc(all, func(a, b *pontoonpb.Problem) int {
		return cmp.Or(cmp.Compare(level(IsWarning(a)), level(IsWarning(b))), cmp.Compare(a.Node, b.Node),
			cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Text, b.Text))
	})
	for _, p := range all[:min(len(all), listedMax)] {
		out = append(out, &pontoonpb.NodeProblem{
			Kind: p.Kind, Text: Line(p.Text), Remedy: Line(p.Remedy), Node: p.Node,
			Warning: IsWarning(p), Severe: p.Severe, BlocksRestart: p.BlocksRestart, BlocksPeers: p.BlocksPeers,
		})
	}
	return out
}

// Line makes the text of an error fit for a report. Invalid UTF-8, as in a file name, would fail the whole report.
func Line(text string) string {
	if len(text) > textBytesMax {
		text = text[:textBytesMax] + "…"
		if strings.Contains(text, `"`) {
			text += `"` // the cut may be inside a key
		}
	}
	return strings.ToValidUTF8(strings.ReplaceAll(text, "\n", "; "), "?")
}

func level(warning bool) string {
	if warning {
		return "warning"
	}
	return "problem"
}

// Register registers the metric of the problems.
func (b *Board) Register(reg prometheus.Registerer) {
	for _, warning := range []bool{false, true} {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "pontoon_node_problems", ConstLabels: prometheus.Labels{"level": level(warning)},
			Help: "Findings that this node reports to pontoon cluster status, by level: problem or warning.",
		}, func() float64 {
			return float64(len(slices.DeleteFunc(b.List(), func(p *pontoonpb.NodeProblem) bool { return p.Warning != warning })))
		}))
	}
}

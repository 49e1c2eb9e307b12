// Package problem collects the lasting trouble that only a node itself knows of. The node sends the list to the placement
// leader with every report, and adds it to the statuses that it serves, so pontoon cluster status shows it even without
// quorum.
//
// Declare a new kind as a constant named kindX, and describe it in placement/overview/reference_test.go.
package problem

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
)

// Problem is something that an operator has to act on.
type Problem struct {
	// Kind is the same for all problems with one cause, and stable across releases.
	Kind string
	// Text follows the node's name and a colon, and has no full stop. Quote keys, which hides them from viewers.
	Text   string
	Remedy string
	// Node is the peer that has the problem, or 0 for this node.
	Node ids.NodeID
	// A Warning leaves the cluster healthy. Clients notice a problem that is Severe.
	Warning, Severe bool
	// BlocksRestart says that the node would not serve again after a restart, and BlocksPeers that a restarted peer
	// could not connect to it. Either makes pontoon node drain fail.
	BlocksRestart, BlocksPeers bool
}

// These limit the size of a report.
const (
	listedMax    = 32
	textBytesMax = 1024
)

// Board has a node's current problems. The zero value is ready for concurrent use.
type Board struct {
	mu      sync.Mutex
	set     map[string][]Problem // guarded by mu
	sources []func() []Problem   // guarded by mu
}

// Set replaces the problems that are stored under a key of the caller's choice. Without problems, it clears them.
func (b *Board) Set(key string, problems ...Problem) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(problems) == 0 {
		delete(b.set, key)
		return
	}
	if b.set == nil {
		b.set = map[string][]Problem{}
	}
	b.set[key] = problems
}

// Watch adds a function that derives problems from state that exists anyway. Any goroutine may call it, and it must not block.
func (b *Board) Watch(source func() []Problem) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sources = append(b.sources, source)
}

// WatchError reports a problem while check returns an error, which is appended to its text. check must not block.
func (b *Board) WatchError(check func() error, p Problem) {
	b.Watch(func() []Problem {
		err := check()
		if err == nil {
			return nil
		}
		found := p
		found.Text += ": " + err.Error()
		return []Problem{found}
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
	slices.SortFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(level(a.Warning), level(b.Warning)), cmp.Compare(a.Node, b.Node),
			cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Text, b.Text))
	})
	for _, p := range all[:min(len(all), listedMax)] {
		out = append(out, &pontoonpb.NodeProblem{
			Kind: p.Kind, Text: Line(p.Text), Remedy: Line(p.Remedy), Node: uint64(p.Node),
			Warning: p.Warning, Severe: p.Severe, BlocksRestart: p.BlocksRestart, BlocksPeers: p.BlocksPeers,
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

package archive

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Gaps says what an incomplete backup lacks.
type Gaps struct {
	Keys   []KeySpan `json:"keys,omitempty"`   // in key order, and not adjacent
	Leases bool      `json:"leases,omitempty"` // keys still name their leases, but the TTLs are unknown
}

// KeySpan is the addressed keys from Start up to, but not including, End.
type KeySpan struct {
	Start []byte `json:"start"`
	End   []byte `json:"end"`
}

func (s KeySpan) span() ids.Span { return ids.Span{Start: s.Start, End: s.End} }

// String describes the keys as a client knows them.
func (s KeySpan) String() string {
	from, to := "the first key", "the last key"
	if !bytes.Equal(s.Start, ids.UserSpace.Start) {
		from = fmt.Sprintf("%q", ids.EtcdKey(s.Start))
	}
	if !bytes.Equal(s.End, ids.UserSpace.End) {
		to = fmt.Sprintf("before %q", ids.EtcdKey(s.End))
	}
	return "keys from " + from + " to " + to
}

// Lines describes each gap. g may be nil.
func (g *Gaps) Lines() (out []string) {
	if g == nil {
		return nil
	}
	if g.Leases {
		out = append(out, "leases")
	}
	for _, s := range g.Keys {
		out = append(out, s.String())
	}
	return out
}

// String describes the first gaps. Its length is limited, because it becomes part of a cluster setting.
func (g *Gaps) String() string {
	const bytesMax = 400
	lines, size := g.Lines(), 0
	for i, line := range lines {
		if size += len(line); size > bytesMax {
			lines = append(lines[:i], fmt.Sprintf("%d key spans that backup list shows", len(lines)-i))
			break
		}
	}
	return strings.Join(lines, ", ")
}

// Overlaps reports whether any key of a span is missing. g may be nil.
func (g *Gaps) Overlaps(span ids.Span) bool {
	return g != nil && slices.ContainsFunc(g.Keys, func(s KeySpan) bool { return s.span().Overlaps(span) })
}

// covers reports whether g lacks everything that other lacks.
func (g *Gaps) covers(other *Gaps) bool {
	for _, o := range other.Keys {
		if !slices.ContainsFunc(g.Keys, func(s KeySpan) bool {
			return bytes.Compare(s.Start, o.Start) <= 0 && bytes.Compare(o.End, s.End) <= 0
		}) {
			return false
		}
	}
	return g.Leases || !other.Leases
}

package archive

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Gaps says what an incomplete backup lacks.
type Gaps struct {
	Keys []KeySpan `json:"keys,omitempty"` // in key order, and not adjacent
	// Leases says that leases may be missing. Keys still name them, but the TTLs are unknown. LeaseGaps says which. If
	// LeaseGaps is empty, as earlier releases leave it, all leases are missing.
	Leases    bool       `json:"leases,omitempty"`
	LeaseGaps []LeaseGap `json:"lease_gaps,omitempty"` // in key order, and not adjacent
}

// LeaseGap is a part of ids.LeaseSpan that could not be listed.
type LeaseGap struct {
	Records KeySpan `json:"records"`
	Carried int     `json:"carried,omitempty"` // how many of its leases were taken from earlier backups
}

// String describes the leases by their IDs, as range list does.
func (g LeaseGap) String() string {
	text := keynames.Range(g.Records.span())
	if g.Carried > 0 {
		text += fmt.Sprintf(" (except %d taken from earlier backups)", g.Carried)
	}
	return text
}

// leaseGaps is LeaseGaps, also for a backup of an earlier release.
func (g *Gaps) leaseGaps() []LeaseGap {
	if g.Leases && len(g.LeaseGaps) == 0 {
		return []LeaseGap{{Records: KeySpan(ids.LeaseSpan)}}
	}
	return g.LeaseGaps
}

// KeySpan is the addressed keys from Start up to, but not including, End.
type KeySpan struct {
	Start []byte `json:"start"`
	End   []byte `json:"end"`
}

func (s KeySpan) span() ids.Span { return ids.Span{Start: s.Start, End: s.End} }

// String describes the keys as a client knows them.
func (s KeySpan) String() string {
	if len(s.Start) == 0 { // the manifest is locked
		return "a span of keys (--identity shows it)"
	}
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
	for _, l := range g.leaseGaps() {
		out = append(out, l.String())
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
			lines = append(lines[:i], fmt.Sprintf("%d spans that backup list shows", len(lines)-i))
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
	own := g.spans()
	for _, o := range other.spans() {
		if !slices.ContainsFunc(own, func(s ids.Span) bool { return s.Covers(o) }) {
			return false
		}
	}
	return true
}

// spans returns the missing keys and lease records.
func (g *Gaps) spans() (out []ids.Span) {
	for _, l := range g.leaseGaps() {
		out = append(out, l.Records.span())
	}
	for _, s := range g.Keys {
		out = append(out, s.span())
	}
	return out
}

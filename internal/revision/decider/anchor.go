package decider

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// Anchor is the anchor of the attempts that the placement group decides. It lies below the keys of all ranges. It must
// not be modified.
var Anchor = []byte{ids.SpaceSystem - 1}

// Decides reports whether the placement group decides the attempts with this anchor.
func Decides(anchor []byte) bool { return bytes.Equal(anchor, Anchor) }

// EffectsFor returns the effects of an outcome within a span, as any anchor reports them to a participant.
func EffectsFor(effects []*pontoonpb.Effects, span ids.Span) *pontoonpb.Effects {
	out := &pontoonpb.Effects{Span: wire.SpanToProto(span)}
	for _, e := range effects {
		for _, w := range e.Writes {
			if span.Contains(w.Key) {
				out.Writes = append(out.Writes, w)
			}
		}
		for _, d := range e.Deletes {
			if span.Covers(wire.SpanFromProto(d.Span)) {
				out.Deletes = append(out.Deletes, d)
			}
		}
	}
	return out
}

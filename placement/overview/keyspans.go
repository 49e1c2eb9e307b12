package overview

import (
	"bytes"

	"github.com/dustin/go-humanize/english"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// These limit the length of a problem's text.
const (
	spansNamed    = 3
	keyBytesNamed = 64
)

// keySpans describes the keys of some ranges, which are added in key order. Adjacent ranges form one span.
type keySpans struct {
	placement, leases bool
	spans             []ids.Span
	more              int // ranges beyond the spans
}

func (k *keySpans) add(d *ids.Descriptor) {
	switch last := len(k.spans) - 1; {
	case d.ID == ids.PlacementRange:
		k.placement = true
	case !ids.UserSpace.Covers(d.Span):
		k.leases = true
	case last >= 0 && bytes.Equal(k.spans[last].End, d.Span.Start):
		k.spans[last].End = d.Span.End
	case len(k.spans) < spansNamed:
		k.spans = append(k.spans, d.Span)
	default:
		k.more++
	}
}

// impact says what the loss of these ranges means for clients.
func (k *keySpans) impact() string {
	if k.placement { // every write needs a revision from it
		return "no key or lease can be written"
	}
	var parts []string
	if k.leases {
		parts = append(parts, "leases")
	}
	for _, s := range k.spans {
		parts = append(parts, spanText(s))
	}
	if k.more > 0 {
		parts = append(parts, "the keys of "+humanize.GroupedCount(k.more, "more range"))
	}
	// These words tell the redaction for viewers and debug bundles that keys follow.
	return "nothing can be written to " + english.WordSeries(parts, "or")
}

func spanText(s ids.Span) string {
	switch first, last := bytes.Equal(s.Start, ids.UserSpace.Start), bytes.Equal(s.End, ids.UserSpace.End); {
	case first && last:
		return "any key"
	case first:
		return "keys before " + boundText(s.End)
	case last:
		return "keys from " + boundText(s.Start) + " on"
	}
	return "keys from " + boundText(s.Start) + " to " + boundText(s.End)
}

func boundText(key []byte) string {
	if len(key) > keyBytesNamed {
		return ids.KeyString(key[:keyBytesNamed]) + "…"
	}
	return ids.KeyString(key)
}

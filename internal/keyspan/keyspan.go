// Package keyspan has operations on spans that are not part of the released API of package ids.
package keyspan

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Hull returns the smallest span that covers all spans. It ignores zero values, so a loop can start with one.
func Hull(spans ...ids.Span) (hull ids.Span) {
	for _, s := range spans {
		if s.Start == nil && s.End == nil {
			continue
		}
		if hull.Start == nil || bytes.Compare(s.Start, hull.Start) < 0 {
			hull.Start = s.Start
		}
		if bytes.Compare(s.End, hull.End) > 0 {
			hull.End = s.End
		}
	}
	return hull
}

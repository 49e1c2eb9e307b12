package storage

import "github.com/pontoon-kv/pontoon/proto/ids"

// Weigh calls fn with the size of each key in a span.
//
// Deprecated: use KeySizes.
func (v *View) Weigh(span ids.Span, fn func(key []byte, bytes int) (more bool)) error {
	return v.KeySizes(span, fn)
}

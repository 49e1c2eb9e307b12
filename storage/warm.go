package storage

import "github.com/pontoon-kv/pontoon/proto/ids"

// WarmDelete reads the blocks that Engine.DeleteSpan will need into the cache. It leaves errors to that call.
func (v *View) WarmDelete(d SpanDelete) {
	var live int64
	_ = v.newest(d.Span, func(_ []byte, _ ids.Revision, record []byte) error {
		if !isTombstone(record) {
			live++
		}
		if d.Limit > 0 && live == d.Limit {
			return errEnough
		}
		return nil
	})
}

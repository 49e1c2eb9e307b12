package rangestats

import "github.com/pontoon-kv/pontoon/proto/ids"

// Changes selects the keys that were written in (From, To]. Reading them skips the blocks without such revisions.
type Changes struct {
	From, To ids.Revision
	// Each is called for each key in order, until it returns false. The key is valid only during the call.
	Each func(key []byte, newest Header) (more bool)
}

// Header is what the engine knows of a version without loading a separated value.
type Header struct {
	Mod       ids.Revision
	Create    ids.Revision // 0 for a tombstone, or if it is stored with a separated value
	Tombstone bool
}

// In returns a builder that makes no buckets, and has the engine pass it the changes of a span instead.
func (c Changes) In(span ids.Span) *Builder { return &Builder{span: span, Changes: &c} }

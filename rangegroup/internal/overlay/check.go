package overlay

import (
	"bytes"
	"fmt"
	"iter"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

// Check verifies that the overlay holds the last write of each key, and nothing else. writes yields the unapplied
// writes with their sequence numbers, newest first.
func (o *Overlay) Check(writes iter.Seq2[*eval.Write, int64]) error {
	seen, size := map[*overlaid]bool{}, 0
	for w, seq := range writes {
		switch e := o.keys[string(w.Key)]; {
		case e == nil:
			return fmt.Errorf("the overlay lacks the unapplied write of %s", ids.KeyString(w.Key))
		case seen[e]: // overwritten by a later write
		case e.seq != seq || !sameVersion(&e.version, &w.Version):
			return fmt.Errorf("the overlay's version of %s (mutation %d) differs from its last write (mutation %d)",
				ids.KeyString(w.Key), e.seq, seq)
		default:
			seen[e] = true
			size += len(w.Key) + len(w.Version.Value)
		}
	}
	switch {
	case len(seen) != len(o.keys):
		return fmt.Errorf("the overlay has %d keys that no batch writes", len(o.keys)-len(seen))
	case size != o.bytes:
		return fmt.Errorf("the overlay counts %d bytes, but holds %d", o.bytes, size)
	}
	return nil
}

// sameVersion compares what evaluation reads of two versions.
func sameVersion(a, b *storage.Version) bool {
	return a.Mod == b.Mod && a.Create == b.Create && a.Version == b.Version && a.Lease == b.Lease &&
		a.Tombstone == b.Tombstone && bytes.Equal(a.Value, b.Value)
}

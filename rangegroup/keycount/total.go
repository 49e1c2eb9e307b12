package keycount

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// outsideMax limits the versions that are read to count the keys outside a span.
func outsideMax() int { return stepKeys.Get() + stepKeys.Get()/4 }

// fromTotal counts a span that has most keys of another, by counting the others. Usually those lie before the
// rest of a list's first page, or beside a prefix.
func (c *Counter) fromTotal(span, around ids.Span, total int64) (keys int64, ok bool, err error) {
	if total <= int64(stepKeys.Get()) {
		return 0, false, nil
	}
	if !bytes.Equal(span.Start, around.Start) && !bytes.Equal(span.End, around.End) {
		// Most spans in the middle of a range are short.
		err := c.view.Keys(span, c.at, func([]byte) bool {
			keys++
			return keys < int64(stepKeys.Get())
		})
		if err != nil || keys < int64(stepKeys.Get()) {
			return keys, true, err
		}
	}
	left := outsideMax() // versions, so that deleted keys count as well
	for _, outside := range []ids.Span{{Start: around.Start, End: span.Start}, {Start: span.End, End: around.End}} {
		var last []byte
		err := c.view.Versions(outside, 0, c.at, func(key []byte, v *storage.Version) bool {
			if !bytes.Equal(key, last) && !v.Tombstone {
				total--
			}
			last = append(last[:0], key...)
			left--
			return left > 0
		})
		if err != nil || left <= 0 {
			return 0, false, err
		}
	}
	return total, true, nil
}

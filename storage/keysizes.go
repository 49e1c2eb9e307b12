package storage

import "github.com/pontoon-kv/pontoon/proto/ids"

// KeySizes calls fn for every key of a span of user keys, in order, until fn returns false. bytes is the size
// of all versions of the key before compression. The key is valid only during the call.
func (v *View) KeySizes(span ids.Span, fn func(key []byte, bytes int) (more bool)) error {
	span = span.Intersect(ids.UserSpace)
	if span.Empty() {
		return nil
	}
	c, err := v.over(span)
	if err != nil {
		return err
	}
	c.busy = true
	defer func() { c.busy = false }()
	var last []byte
	size := 0
	for ok := c.it.First(); ok; ok = c.it.Next() {
		key, _, valid := splitVersionKey(c.it.Key())
		if !valid {
			return v.e.corrupt("bad version key %x", c.it.Key())
		}
		if last != nil && string(last) != string(key) {
			if !fn(last, size) {
				return nil
			}
			size = 0
		}
		last = append(last[:0], key...)
		value := c.it.LazyValue()
		size += len(c.it.Key()) + value.Len()
	}
	if err = v.e.wrap(c.it.Error()); err == nil && last != nil {
		fn(last, size)
	}
	return err
}

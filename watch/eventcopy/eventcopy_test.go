package eventcopy

import (
	"bytes"
	"testing"
)

// TestDetach: only a large value that is most of its batch stays in its entry.
func TestDetach(t *testing.T) {
	for _, c := range []struct {
		value, batch int
		copied       bool
	}{
		{value: 0, batch: 1 << 20, copied: true},
		{value: 100, batch: 100, copied: true},
		{value: 600 << 10, batch: 4 << 20, copied: true},
		{value: 1 << 20, batch: 1<<20 + 100},
	} {
		entry := bytes.Repeat([]byte("abc"), 1<<20)
		key, value := Detach(entry[:4], entry[4:4+c.value], c.batch)
		same := bytes.Equal(key, entry[:4]) && bytes.Equal(value, entry[4:4+c.value])
		if copied := &key[0] != &entry[0] && cap(value) == c.value; copied != c.copied || !same {
			t.Errorf("%d of %d bytes: copied is %v, or the copy differs", c.value, c.batch, copied)
		}
	}
}

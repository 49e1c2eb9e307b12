package participant

import (
	"testing"

	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// TestLink: a batch of transactions can write a key twice, and only the first write follows the version that was read.
func TestLink(t *testing.T) {
	h := &preparedTxn{links: links{"a": {Prev: 5}}}
	writes := []eval.Write{{Key: []byte("a")}, {Key: []byte("a")}, {Key: []byte("unread")}}
	h.link(writes)
	for i, w := range writes {
		if w.Version.Lineage.Known() != (i == 0) {
			t.Errorf("write %d has %+v", i, w.Version.Lineage)
		}
	}
}

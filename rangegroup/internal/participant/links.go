package participant

import (
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage/lineage"
)

// links has the link for the next version of each single key that a Prepare has read. They hold for as long as the
// keys are locked. They are not replicated, so after a leader change the transaction's writes have none.
type links map[string]lineage.Link

// link gives the first write of each key its link.
func (h *preparedTxn) link(writes []eval.Write) {
	for i := range writes {
		w := &writes[i]
		w.Version.Lineage.Link = h.links[string(w.Key)]
		delete(h.links, string(w.Key))
	}
}

package rangegroup

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Reopen stops a local replica, calls edit to change its stored state, and starts it again, even if edit
// fails. Requests in flight fail, and feeds end.
func (h *Host) Reopen(id ids.RangeID, edit func() error) error {
	r := h.replicas.Get(id)
	if r == nil || !h.replicas.BeginRemoval(r.id, r, nil) {
		return &ids.WrongRangeError{Range: id}
	}
	if err := h.stopGroup(id); err != nil {
		h.replicas.CancelRemoval(r.id)
		return err
	}
	closed := *r.shared.Load()
	closed.gone = true // readers check this after they have read
	r.shared.Store(&closed)
	r.stop(&ids.UnavailableError{Range: id, Reason: "the range is being recovered"})
	failed := edit()
	s, _, err := h.engine.Range(id)
	h.leave(r)
	if err == nil {
		err = h.Add(s, len(s.Descriptor.Replicas) == 1)
	}
	if err == nil {
		h.described(false, s.Descriptor)
	}
	return errors.Join(failed, err)
}

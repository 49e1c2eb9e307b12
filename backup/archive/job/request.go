package job

// NextRequest returns the request to store for r. A location has one request at a time, so r takes over the
// Full flag of an unanswered one that it replaces.
func (t *Target) NextRequest(r Request) *Request {
	if old := t.Request; !r.Full && old != nil && old.ID != t.Status.Request && old.wantsFull(&t.Status) {
		r.Full, r.FullFor = true, old.ID
	}
	return &r
}

// wantsFull reports whether the request needs a full backup. A replaced request may have been running, and
// then one full backup is enough.
func (r *Request) wantsFull(st *Status) bool {
	served := r.FullFor != 0 && r.FullFor == st.Request && st.RequestError == ""
	return r.Full && !served
}

// Package history reads past events for watchers that are behind, and caches them.
//
// Clients tend to reconnect together, so the watchers of a fan-in share the history that any of them reads. It is cached in
// windows of revisions. A watcher uses the window that contains its position, waits for it if it is still being read, and
// otherwise reads a new one, in a pass.
//
//	Cache: the node's memory for windows
//	  └─ Set: the windows of one fan-in
//	       └─ Window ── Pass ──► Content
//	            ▲
//	          Cursor: one watcher
//
// A window covers the span of its reader. Watchers of different spans, such as single keys, share wide windows, which cover
// the whole fan-in. That may be far more history than they need, so wide reads are paid from a credit that grows with the
// number of watchers. A wide read that exceeds it is abandoned.
//
// History that does not fit one window is outlined first (outline.go), and is then read as fast as the client takes it
// (appetite.go).
//
// # The caller's duties
//
//  1. Call Set.Find with a frontier up to which history is final.
//  2. If it returns a window without content, read it with a Pass, or give it up with Window.Fail. Both return the cursors
//     that have come to wait for it.
//  3. Call Set.Forget if history may have changed, Cursor.Close when a watcher needs no more, and Cache.Expire regularly.
//
// A window serves a watcher only if it covers the watcher's span and begins at or below its position. It has whole revisions.
// No lock of this package is held during a call of the Source, so callers may hold their own, except around Pass.Read.
package history

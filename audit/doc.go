// Package audit writes down which client has changed what on this node, and finds it again.
//
//	Record ─► ring ─► writer ─┬─► files ─────────────────┬─► Read, Merge
//	                          ├─► administrative files ──┘
//	                          └─► Config.Copy
//
// Record encodes a call that has ended as one or more lines of JSON, and puts them into the ring. The writer is a
// goroutine that takes the lines out ten times a second, and writes them together. Nothing waits for it: if
// the ring is full, or the disk is, the record is lost, and the next line says how many were.
//
// Administrative records have their own room in the ring, and are written and synced at once to further series of files,
// one for root and one for operators. So no amount of traffic can evict them, and no operator can evict root's.
//
// A line has the keys of a request and the names in it, but never a value, a password or a token:
// subject.go lists what is taken from each request, and everything else stays out.
//
// # What the caller has to do
//
// Call New, then Admit before an operator's call and Record for every call that has ended, from any goroutine.
// Close writes what is in the ring. Records that come later are dropped.
//
// # Where to start reading
//
//	log.go      the Log; ring.go and writer.go have the ring and the writer
//	call.go     which calls are recorded, and how they ended; reads.go selects reads
//	subject.go  what a line says about a request
//	setting.go  the same for settings
//	line.go     the format of a line
//	budget.go   the limit on an operator's changes
//	files.go    the files, and their rotation
//	read.go     queries; methods.go validates their method
//	inherit.go  how a node copies the files of one that is leaving, which serves them in handover.go
//
// # This folder
//
// It may import internal and proto.
package audit

// Package rawio reads and writes sockets without telling the Go scheduler.
//
// An ordinary system call wakes the runtime's monitor thread, which then polls every 20 µs, and may hand the caller's
// processor to another thread. A node makes a few such calls for each small frame, and that overhead was a fifth of
// its CPU time. Go's sockets never block, so small reads and writes need none of it. Waiting is still left to the
// runtime's poller, so deadlines and Close work as usual.
package rawio

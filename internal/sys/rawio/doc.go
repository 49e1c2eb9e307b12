// Package rawio reads and writes sockets without telling the Go scheduler.
//
// An ordinary system call wakes the runtime's monitor thread, which then polls every 20 µs, and may hand the caller's
// processor to another thread. A node makes a few such calls for each small frame, so gets by 16 callers on three nodes
// take 11 to 23% more CPU without this package. Go's sockets never block, so small reads and writes need no such handover.
// Waiting is still left to the runtime's poller, so deadlines and Close work as usual.
package rawio

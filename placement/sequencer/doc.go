// Package sequencer is the protocol by which the nodes of a cluster get revisions. It consists of two state machines
// without goroutines, clocks, disks or sockets. A driver calls them with inputs, sends what they return, and provides
// the time. Package placement is that driver.
//
//	range leaders of a node          one per node               one in the cluster
//	  Join{range, term, want} ──►  Exchanger ── Request ──►  Machine ── Lease, Ceiling, Release ──► range 1
//	  Answer{current, first}  ◄──             ◄── Answer ──          ◄── Applied ──────────────────
//
// Machine (machine.go) is the server half. Every replica of the placement group has one. It serves while that replica
// leads and holds the sequencer's lease, which is a leader lease and unrelated to etcd's leases. lease.go has its
// counter, ceiling and lease, and table.go has its table of registered range leaders.
//
// Exchanger (exchanger.go) is the client half. A range leader asks it for revisions, or for a confirmation that it
// still leads, with a request called a Join. The Exchanger batches the Joins of all the node's ranges into exchanges
// (round trips to the sequencer) of one session. Several exchanges may be in flight, and their answers are processed
// strictly in order.
//
// Start with message.go, which has the messages between the halves. docs/internals/sequencer.md explains the protocol
// and its reasons.
package sequencer

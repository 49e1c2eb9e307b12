// Package identity decides whether a process may act as a member. Raft assumes that each member is one process, whose
// disk keeps everything that it has synced. A restored volume snapshot or a cloned machine breaks that assumption.
//
// A mark says how far a disk has come: which start of the node, and which position in each storage engine. Nodes
// announce their durable marks, and remember those of their peers. A disk descends from a mark if its history has
// that start, and the start reached those positions. No crash can make that false, and no restart of an older copy
// can make it true.
//
// A process starts passive: it exchanges nothing but greetings, and its history does not grow. It becomes active when
// it has tried every peer, and those that respond have welcomed it.
//
// # Rules
//
//   - Two processes exchange nothing unless each disk descends from what the other remembers.
//   - A process that fails this check records who refused it, and exits. Later starts stay passive until that peer
//     accepts them or is removed: the others may be the very peers that lack the lost writes too.
//   - Only the process that responds at a member's address can make a node exit, and only if its own disk passes.
//     Anything can dial in.
//   - While one process of a member responds, a second one is rejected. The first then makes a synced write, which
//     turns the second into an older copy.
//   - A process that responds to a peer at its registered address has not moved, whatever it advertises.
//   - A process at a new address stays passive until a peer's member list has that address, or enough voters have
//     welcomed it to leave no quorum for its original. Until then, its memory and its welcome count for nothing.
//   - A process that a quorum has confirmed exits only if enough voters refuse it to leave it no quorum. Otherwise the
//     cluster has already continued from the older disk, and a peer that knows better stays passive when it starts,
//     so that its replicas are not overwritten.
//   - A member list is fetched only from an active process that responds at a member's address and passes the check.
//
// Until Guard.Enforce, a node is active from its start, and only logs the disks that fail the check.
//
// disk.go has the stored state, check.go judges greetings, guard.go activates the process, announce.go sends
// greetings, and gate.go decides which other traffic passes. Package multiraft/transport/gate applies that to a transport.
package identity

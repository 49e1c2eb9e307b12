// Package multiraft runs the replicas of thousands of Raft groups on one node. The groups share a pool of
// workers, one engine and one transport. One sync writes the logs of many groups, and one frame carries the
// messages of many groups to a node.
//
// The package does not know what an entry means. The StateMachine of a group applies the entries.
//
// # A turn
//
// A group does all its work in turns. A turn belongs to one worker, so the state of a group needs no locks:
//
//	transport ──messages──┐                    ┌── StateMachine.Changed, Process
//	log writer ─appended──┤  inbox and events  │
//	ticker ────tick───────┼──► run queue ──► worker: turn ──┬── messages ──► outbox ──► transport (at once)
//	Schedule, commands ───┘                    │            └── appends ───► log writer: one batch, one sync
//	                                           │                              ├── responses to other nodes
//	                                           └── Apply, ReadState           └── responses to local groups
//
// A turn has this order:
//
//  1. The worker reads the inbox, and Raft steps the messages.
//  2. It calls Changed if role, term or leader have changed, and Process if it was scheduled.
//  3. It applies committed entries.
//  4. Then the messages leave.
//
// A leader sends its appends to the followers while its own log is being written. Some messages must not
// leave before an entry or a vote is durable. The log writer sends these (logwriter.go).
//
// # What the caller has to do
//
//   - Call Host.Add for each replica that the engine holds.
//   - Pass every Raft message of the host's ranges to Host.HandleRaft, and every snapshot call to
//     Host.HandleSnapshot.
//   - Call Host.WakeNode when another node has restarted.
//   - End the process when Config.OnStuck is called.
//
// Messages never create a replica. A snapshot creates one only if Config.AcceptSnapshot allows it.
//
// # Where to start reading
//
//	api.go        Config, StateMachine and the order of its calls
//	turn.go       a turn of a group; input.go reads the inbox, apply.go applies entries, sender.go sends messages
//	scheduler.go  the run queue and the workers
//	appender.go   a group's hard state and log writes
//	logwriter.go  writes the logs; internal/raftlog reads and truncates them, and recovers the commit index
//	tick.go       the end of a heartbeat interval; internal/quiesce decides which heartbeats are sent
//	sleep.go      groups without work: no ticks, no messages
//	election.go   how groups replace a dead leader; internal/election has the timers
//	snapshot_*.go how a replica catches up without the log; internal/snapshot transfers the data
//	replicas.go   how the replicas of a group change; dismiss.go: when a removed one stops
//	early.go      entries that replicate before their proof is complete (internal/early); reload.go: when it fails
//	trace.go      reports a replica's steps to package rafttrace
//	stall.go      disks that hang; prove.go: a quick proof of leadership
//
// docs/internals/multi-raft.md describes the whole design, with its bounds.
//
// # This folder
//
//	transport  connections between nodes, real and simulated
//	fsm        the library that replicates users' own state machines
//	rafttrace  the points at which simulations observe a replica
//	internal   the parts of a replica: log, election, quiescence and snapshots
//
// It may import storage, internal and proto.
package multiraft

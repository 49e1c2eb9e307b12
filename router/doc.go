// Package router sends requests to the ranges that hold their keys, on whichever node. It has the cache of
// ranges and their leaders, the retry logic, and the reads that nodes serve for each other. It corresponds to
// CockroachDB's DistSender.
//
// Each node has one Client. Package api uses it to serve etcd's API, package rangefeed to find the events for
// watchers, and packages txn and lease to reach ranges and other nodes. The replicas are in package rangegroup, and
// admission control is in package api.
//
// # A put
//
//	Client.Write
//	  │
//	  ▼
//	route: range of the key ──► its leader ┬─ this node ─────► Ranges.Submit ───────┬──► response
//	  ▲                                    └─ another node ──► Sender.Go, CallRange ┘
//	  │                                                                             │
//	  └── handleError: the error proves that the put had no effect ◄────────────────┘
//
// A Txn or DeleteRange whose keys lie in several ranges goes to the Txner instead. A Txn without writes is a
// read.
//
// # A read over two ranges
//
//	Client.Read [a,z) ──► locate: ranges [a,m) and [m,z)
//	          │
//	          ├─ confirmer ──► leader of [a,m): claim (revision 52, index i)
//	          ├─ confirmer ──► leader of [m,z): claim (revision 50, index j)
//	          ▼
//	     read both at 50 ──┬─ replica here ─────► wait for index i or j ────► Ranges.Read ──┬──► response
//	                       └─ no replica here ──► one CallRange per node and round ─────────┘
//
// A claim says that a replica that has applied the index has every write up to the revision. Each leader makes its
// claim after the read has arrived, so every write that completed before the read is at or below the lowest revision
// of the claims. Reads that need claims from the same node share one call. If an undecided transaction has locked
// some of the keys, the read first sends a Settle to the leader.
//
// A linearizable read of one key begins as a Get, which needs no goroutine of its own. Gets of ranges without a
// replica here share one call to another node. Package replicas chooses that node for all reads: the leader, or a follower in
// this node's zone.
//
// # Setup and shutdown
//
//  1. New creates a Client. Deps.Ranges is a *rangegroup.Host. Sender wraps the transport: each Call constant
//     belongs to a transport.Method, and NotSent reports transport.ErrNotSent.
//  2. The transport's handler for MethodRange is Host.HandleRange(client.ServeRead), and that for MethodGets
//     is HandleGets.
//  3. Close comes after everything that uses the client, and before the range host is closed.
//
// A Client is safe for concurrent use. Methods that take a context may block until it is done. Go, Claims and
// ServeRead do not block: they respond through a callback, often from another goroutine. The callbacks that the
// client passes to Ranges and to Sender do not block either.
//
// # Invariants
//
//   - A mutation is never executed twice. It is sent to one node at a time, and retried only if the error proves that
//     the last attempt had no effect. Otherwise the caller gets one of etcd's timeout errors, which mean that the
//     outcome is unknown.
//   - These errors prove it: NotLeaderError, WrongRangeError, NotAppendedError and UnavailableError of
//     package ids, an unknown route or leader, and a call that the transport never sent.
//   - Reads and idempotent transaction steps are also retried after a lost connection, an AmbiguousError, or a leader
//     that does not respond in time.
//   - Nothing is retried after a gRPC status, or after the request's deadline. Clients never see an error message
//     that would make etcd's client retry a mutation automatically.
//   - The range cache is only a hint. Every call names the generation of its range, and the range rejects it if the
//     keys have moved.
//   - A read uses only claims that were asked for after it arrived. Serializable reads may use older ones.
//   - Slowness adds no calls, except for occasional checks of followers. A wait is abandoned only if it is much longer
//     than comparable ones, or after two election timeouts.
//   - The revision of a response is at least what clients of this node have seen. A serializable read without
//     quorum is the exception: it only includes what they have seen of its own keys.
//
// # Where to start reading
//
//	client.go        Client and its parts; api.go has what it needs of the node
//	write.go         put, delete and Txn; first.go is their fast path; route.go has the errors that clients get
//	lookup.go        finds ranges; cache.go caches them; leaders.go finds their leaders, and decides about retries
//	retry.go         the attempts of steps of transactions and leases, and of changes of ranges
//	read.go          reads; confirm.go gets claims, settle.go resolves locks, serve.go reads for other nodes
//	plan.go          what each round of a read asks for; fetch.go: the calls of one round
//	get.go           reads of one key; remoteget.go: on other nodes; batch.go batches them, and claims
//	codec.go         calls that are encoded by hand; getscodec.go: batches of gets
//	followers.go     reads at the followers of other nodes, and the fallback to the leader
//	cold.go          reads of single keys that wait for the disk; scans.go: scans that wait for a CPU
//	serializable.go  reads that need no leader; lagging.go: replicas that are behind; stream.go: large reads
//	exposed.go       what clients have seen, for reads without quorum; restart.go keeps it across a restart
//	rotxn.go         a Txn that only reads; forwardread.go sends one to the leader of its range
//	forward.go       has another node coordinate a cross-range Txn or a revocation
//	steps.go         sends a step to many ranges, one call per node
//	txnnet.go        steps of transactions and leases; change.go: changes of the ranges themselves
//	call.go          calls to other nodes; claims.go: claims for watchers
//	slow.go          the log of slow requests
//
// # This folder
//
//	rangefeed   feeds of events from local and remote replicas, for package watch
//	replicas    chooses the node that serves a read or a feed
//	clienttest  a cluster of ranges without Raft or disks, for tests
//
// It may import rangegroup, auth, internal and proto; router/rangefeed also watch.
package router

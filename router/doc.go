// Package router serves the etcd v3 API on one node, over gRPC and JSON. Any node can serve any request,
// whether it has replicas of the ranges or not.
//
// The package owns the Server that clients connect to, the limits of each call, and the headers of responses.
// It has etcd's services, except for Watch, and the service for operators. Package rangeclient sends the
// requests to the ranges that hold their keys. Package watch has the Watch service, and package rangefeed the
// events for it. Packages lease and txn do the work behind leases and transactions over several ranges.
//
// # A put
//
//	client ─► interceptor ─► guard ─► kvServer.Put ─► eval.CheckPut ─► admit ─► Client.Write ─► leader
//	  ▲                                                                                             │
//	  └────────────────────────── fill: the header ◄────────────── revision ◄───────────────────────┘
//
// # The fast path
//
// Most puts, single-range Txns that may write, and linearizable gets of one key take a shorter way, on which they
// have no goroutine while they wait. It does not matter which node leads the range, or whether this one has a
// replica.
//
//	connection's reader ─► begin: checks, permission, memory, quota ─┬─ write ─► rangeclient.First ─► leader
//	                         │                                       └─ get ───► rangeclient.Get ───► batch
//	                         │ cannot decide at once                                                    │
//	                         ▼                                                                          ▼
//	                       a goroutine, with the interceptor ◄── failed without effect ─────────────── done
//	                         │                                                                          │
//	connection's output ◄────┴───────────────────────────────── end: metrics, audit record ◄────────────┘
//
// A request takes the ordinary path if
//
//   - it is sampled for tracing,
//   - it would have to wait for memory, for a quota, or for its connection's unsent responses,
//   - it is invalid or not permitted, or names a lease while auth is enabled,
//   - its range is not in the cache, or it is a get for a leader whose release has no batches of gets,
//   - it is a write and an alarm is active, or the node is a learner,
//   - it does not arrive as a plain call at package grpcserver: JSON, package carry, or gRPC's own server.
//
// # What the caller has to do
//
//  1. Make the services that a Router uses: a rangeclient.Client, then the services for transactions and
//     leases, then a rangefeed.Source, the hub of package watch and the service for backups.
//  2. New makes a Router. Deps.Ranges is a *rangegroup.Host. Directory, Cluster and Store are small adapters
//     for the placement client and the engine.
//  3. The transport's handler for MethodNode is Router.HandleNode.
//  4. NewServer makes the server. Each listener for clients is given to Serve, ServeTLS or ServeBoth.
//     Listeners for HTTP alone are given to ServeGateway, and those for metrics alone to ServeHTTP.
//  5. To stop, close the watch hub first, then the Server, the service for backups, the Source, the lease and
//     transaction services, the Router, the Client, and last the range host.
//
// All methods of a Router may be called from any goroutine. Methods with a context may block until it ends,
// and so may the methods of the services. HandleNode does not block: it answers through a callback, often
// from another goroutine.
//
// # Rules
//
//   - While auth is on, services refuse a request that package guard has not permitted.
//   - A request that would exceed the node's limits is refused before it is sent to any range.
//   - The revision in a response's header is at least what clients of this node have seen. A serializable
//     read without quorum is the exception.
//   - No error that a client sees has a text on which etcd's client would repeat a mutation by itself.
//
// # Where to start reading
//
//	router.go        Router, its parts, and the headers of responses; api.go has what it needs of the node
//	kv.go            the KV service; has requests checked by package eval
//	quick.go         the fast path, with quickread.go and quickwrite.go
//	space.go         refuses requests that would fill a disk
//	leaseserve.go    the Lease service; cluster.go, maintenance.go and auth.go have the others
//	snapshot.go      snapshots and hashes of the whole cluster
//	server.go        listeners, gRPC and HTTP; httpapi.go: probes
//	carried.go       calls that share a stream; package carry serves them
//	interceptor.go   metadata, metrics and panics of each call; audited.go hands it to the audit log, and
//	                 package guard says whether the client may make it
//	admin.go         connects the service for operators, which is in internal/admin
//
// Below internal are also gateway (JSON and WebSockets), sendbuf (the memory of unsent responses) and
// concurrency (etcd's locks and elections).
package router

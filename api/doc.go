// Package api serves the etcd v3 API on one node, over gRPC and JSON. Any node can serve any request, whether or
// not it has replicas of the ranges involved.
//
// The package owns the Server that clients connect to, admission control, and response headers. It implements etcd's
// services, except for Watch, and the Admin service. Package router sends requests to the ranges that hold their
// keys. Package watch implements the Watch service, and package rangefeed supplies its events. Packages lease and txn
// implement leases and cross-range transactions.
//
// # A put
//
// This is the slow path, which can serve any request. Most puts take the fast path below instead.
//
//	client ─► interceptor ─► guard ─► kvServer.Put ─► eval.CheckPut ─► admit ─► Client.Write ─► leader
//	  ▲                                                                                             │
//	  └────────────────────────── fill: the header ◄────────────── revision ◄───────────────────────┘
//
// # The fast path
//
// Most puts, single-range Txns that may write, and linearizable single-key gets take a fast path, on which they
// occupy no goroutine while they wait. It does not matter which node leads the range, or whether this node has a
// replica.
//
//	connection's reader ─► begin: checks, permission, memory, quota ─┬─ write ─► router.First ─► leader
//	                         │                                       └─ get ───► router.Get ───► batch
//	                         │ cannot decide at once                                                    │
//	                         ▼                                                                          ▼
//	                       a goroutine, with the interceptor ◄── failed without effect ─────────────── done
//	                         │                                                                          │
//	connection's output ◄────┴───────────────────────────────── end: metrics, audit record ◄────────────┘
//
// Under overload, a request first waits for its turn, also without a goroutine. "The fast path" in
// docs/internals/protocols.md lists the requests that take the slow path, with a goroutine and the interceptors.
//
// # Setup and shutdown
//
//  1. Create the dependencies: a router.Client, then the services for transactions and
//     leases, then a rangefeed.Source, the hub of package watch and the service for backups.
//  2. New creates the Services. Deps.Ranges is a *rangegroup.Host. Directory, Cluster and Store are small adapters
//     for the placement client and the engine.
//  3. The transport's handler for MethodNode is Services.HandleNode.
//  4. NewServer creates the server. Each listener for clients is given to Serve, ServeTLS or ServeBoth.
//     Listeners for HTTP alone are given to ServeGateway, and those for metrics alone to ServeHTTP.
//  5. To stop, close the watch hub first, then the Server, the service for backups, the Source, the lease and
//     transaction services, the Services, the Client, and last the range host.
//
// Services is safe for concurrent use. Methods that take a context, including those of the services, may block until
// it is done. HandleNode does not block: it responds through a callback, often from another goroutine.
//
// # Invariants
//
//   - While auth is enabled, services reject any request that package guard has not authorized.
//   - A request that would exceed the node's limits is rejected before it is sent to any range.
//   - The revision in a response header is at least the highest that this node's clients have seen, except for a
//     serializable read without quorum.
//   - Clients never see an error message that would make etcd's client retry a mutation automatically.
//
// # Where to start reading
//
//	services.go      Services, its parts, and the headers of responses; api.go has what it needs of the node
//	kv.go            the KV service; package eval validates its requests
//	fastpath.go      the fast path, with fastpath_read.go and fastpath_write.go
//	writechecks.go   the admission checks of a write, for both paths
//	admission.go     reserves memory for a request; quotas.go applies quotas and rate limits
//	overload.go      the cost and the lane of a request; package inflight queues it under overload
//	space.go         rejects requests that would fill a disk
//	leaseserve.go    the Lease service; cluster.go, maintenance.go and auth.go have the others
//	snapshot.go      snapshots and hashes of the whole cluster; download.go: limits for their clients
//	server.go        listeners, gRPC and HTTP; httpapi.go: probes
//	carried.go       multiplexed calls; package carry serves them
//	interceptor.go   metadata, metrics and panics of each call; audited.go hands it to the audit log, and
//	                 package guard says whether the client may make it
//	admin.go         connects the service for operators, which is in package admin
//
// # This folder
//
//	guard        authenticates a request, and authorizes its method and keys
//	admin        the Admin service, behind the commands and the console
//	tenants      the service that creates, lists and deletes tenants
//	concurrency  etcd's Lock and Election services
//	keepalive    schedules the renewals of keep-alive streams
//	console      the web console
//	gateway      the JSON form of the API, over HTTP and WebSockets
//	cmdline      Go's debug pages that show the command line
//	grpcserver   a gRPC server that needs less CPU than grpc-go
//	carry        the multiplexed calls of package client
//	sniff        serves several protocols on one listener
//	inflight     admission control by the work in flight
//	throttle     admission control by the speed of the disks
//	connlimit    the memory of connections and streams
//	intake       the memory of request bodies
//	decoding     the same for requests that grpc-go decodes
//	sendbuf      the memory of unread responses
//	usage        attributes a node's load to users
//
// It may import router, txn, watch, lease, backup, rangegroup, auth, audit, cluster/adopt, placement/rule,
// placement/setting, internal and proto.
package api

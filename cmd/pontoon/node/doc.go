// Package node embeds a Pontoon node in a Go program. A Node owns its configuration, its data directory and the
// life cycle of all its services. `pontoon server` and `pontoon dev` build a Config and run a Node, and tests run
// whole clusters in one process.
//
// This package, client and multiraft/fsm are the ones for users. The names in docs/develop/embedding.md, and the
// fields of Config that correspond to flags, keep working. All others may change in any release.
//
// # How a node is put together
//
// New opens the services from the bottom up, because each may use those below it:
//
//	agent         reports to placement and executes its steps; leaders, merges, checks, full disks
//	frontend      the router; transactions, leases, watches; the services of package api, and their listeners
//	  │
//	ranges        rangegroup.Host: this node's replicas of the ranges 2, 3, …
//	  │
//	groups        multiraft.Host: runs the Raft groups of these replicas
//	  │
//	client        placement.Client: revisions from the sequencer, calls to the placement group
//	placement     placement.Service: this node's replica of range 1, if it has one; run by placementGroups
//	  │
//	net, gossip   connections to the other nodes, and hints about them
//	  │
//	engines       two Pebble engines: data, and the small placementEngine, which belongs to range 1
//
// Range 1 holds the cluster's catalog: its nodes, the directory of ranges and the settings. Package placement
// describes it.
//
// # Start and stop
//
//  1. New opens the engines and finds out which node the data directory belongs to. An empty one gets an
//     identity: the node joins a cluster, or prepares to bootstrap one. Nothing runs yet.
//  2. Start opens the client listeners and serves health probes. If the node bootstraps a cluster with others,
//     it first checks that none of them has data. Raft messages are held back until then.
//  3. The Raft groups and the background loops start.
//  4. The node registers in the catalog, and checks that the cluster has the baseline of features. Then clients
//     are served, and Ready is closed.
//  5. Close stops the background loops and finishes client requests. Then it transfers leaders and
//     releases the sequencer. Last, it stops the services from the top down and closes the engines.
//
// # What the caller has to do
//
//   - Begin with Default, change the Config, and pass it to New. New validates it and keeps a copy.
//   - Call Start once. It does not wait for a quorum: wait for Ready, and watch Err at the same time.
//   - If Err delivers an error, close the node. ErrRemoved means that the cluster has removed
//     the node.
//   - Call Close in any case, also if Start failed. If New fails, it has closed everything itself.
//
// # Where to start reading
//
//	config.go        Config; validate.go checks it, and urls.go parses and compares addresses
//	node.go          Node: New, Start and Close
//	open.go          opens the data directory, and joins a cluster if it is empty; rejoin.go handles that of a removed node
//	bootstrap.go     creates a cluster, and join.go serves joining nodes, both with cluster/bootstrap
//	discovery.go     reads the initial cluster from DNS
//	registration.go  the node's entry in the catalog; cluster/peerurl checks its new addresses
//	readiness.go     when it serves clients, and when it reports that it is ready
//	import.go        imports a history, and migrate.go an etcd's member/, both with cluster/migrate
//	salvage.go       access to the node's own data after quorum is lost; recovery.go connects range recovery
//	frontend.go      the services for clients; listen.go has their listeners
//	net.go           the transport to other nodes; peertls.go connects internal/nodetls, which checks certificates
//	peers.go         what the node knows of the others, from the member list and from gossip
//	memberlist.go    stores and follows that list; removal.go rejects peers, and handles their rejections
//	members.go       etcd's changes of members, which cluster/membership implements
//	backup.go        snapshots; archive.go connects backup/archive/job, which makes backups
//	embedding.go     splits, merges and inspection of ranges, for programs that run a node
//	adapters.go      what the services need of each other; placementadmin.go serves the operator's commands
//	process.go       what operators and developers may ask of the process
//	internal/        self-contained parts, each with its own package comment
//
// Package placement/agent has what a node does for placement: reports, leaders, merges, checks, full disks.
package node

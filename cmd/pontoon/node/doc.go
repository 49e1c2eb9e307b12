// Package node is one Pontoon node as a Go value. It owns the node's configuration, its data directory and
// the life cycle of all its services. It also computes what a new cluster consists of. The commands `pontoon
// server` and `pontoon dev` build a Config and run a Node. Tests run whole clusters of nodes in one process.
//
// # How a node is put together
//
// New opens the services from the bottom up, because each may use those below it:
//
//	agent         reports to placement and executes its steps; leaders, merges, checks, full disks
//	frontend         the client of ranges; transactions, leases, watches; the router and its listeners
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
//	engines       two of Pebble: data, and the small placementEngine, which belongs to range 1
//
// Range 1 holds the cluster's catalog: its nodes, the directory of ranges and the settings. Package placement
// describes it.
//
// # Start and stop
//
//  1. New opens the engines and finds out which node the data directory belongs to. An empty one gets an
//     identity: the node joins a cluster, or prepares to found one. Nothing runs yet.
//  2. Start opens the client listeners and answers probes. If the node founds a cluster together with others,
//     it first asks them whether they have data already. Raft messages wait until then.
//  3. The Raft groups and the background loops start.
//  4. The node registers in the catalog. Then clients are served, and Ready is closed.
//  5. Close first ends the background loops and the requests of clients. Then it hands over leaders and
//     releases the sequencer. Last, it stops the services from the top down and closes the engines.
//
// # What the caller has to do
//
//   - Begin with Default, change the Config, and pass it to New. New validates it and keeps a copy.
//   - Call Start once. It does not wait for a majority: wait for Ready, and watch Err at the same time.
//   - If Err delivers an error, the node is useless. Close it. ErrRemoved means that the cluster has removed
//     the node.
//   - Call Close in any case, also if Start failed. If New fails, it has closed everything itself.
//
// # Where to start reading
//
//	config.go        Config; validate.go checks it, and urls.go parses and compares addresses
//	node.go          Node: New, Start and Close
//	open.go          the data directory at a start; identity.go has what it stores about the node
//	bootstrap.go     what a new cluster consists of; found.go bootstraps it, join.go joins one that exists
//	anew.go          decides between the two; discovery.go reads the initial cluster from DNS
//	registration.go  the node's entry in the catalog, and when it becomes ready
//	import.go        brings a history into a data directory before the first start
//	migrate.go       does so with the member/ of an etcd; salvage.go with the node's own data, after quorum is lost
//	frontend.go         the services for clients; listen.go has their listeners
//	net.go           the transport to other nodes; peertls.go and certificates.go have TLS
//	peers.go         what the node knows of the others, from the catalog and from gossip
//	members.go       etcd's changes of members, which internal/membership implements
//	backup.go        snapshots; archive.go has the node's part in scheduled backups
//	embedding.go     splits, merges and inspection of ranges, for programs that run a node
//	adapters.go      what the services need of each other; placementadmin.go serves the operator's commands
//	process.go       what operators and developers may ask of the process
//	internal/        self-contained parts: authcache, compactor, heatlog, listener, membership
//
// Package placement/agent has what a node does for placement: reports, leaders, merges, checks, full disks.
package node

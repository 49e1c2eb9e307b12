// Package bootstrap gives an empty data directory its Identity, by creating a cluster or by joining one.
//
// # Creating a cluster
//
// Every node in --initial-cluster computes the same Plan from its flags, and from the imported History if there is
// one. But an empty disk may also replace a lost one, whose votes the cluster remembers. So a Bootstrapper first
// probes the other nodes, with calls that every release serves:
//
//	Prepare: save a draft identity. The node starts its transport, and holds Raft messages back
//	    │
//	    ▼ Wait: ask each listed node for the nodes in its catalog
//	 it rejects this node's disk ───────────► the disk was lost: fail
//	 this node is removed or unknown ───────► ErrRejoin with --join, else fail
//	 no node has registered ────────────────► that node is new too
//	 others have registered, this one not ──► register first, through a quorum without this node
//	 no response ───────────────────────────► wait, for at most Timeout
//	    │
//	    ▼
//	Commit: write the initial replicas, then the identity. The node starts its Raft groups
//
// # Joining a cluster
//
//	Join ──Introduce(name, peer URLs)──► JoinService of any node ──► catalog: find the member, or add it (--join)
//	    │◄── member ID, cluster ID, members, placement voters ──┘
//	    ▼
//	The node saves its identity and starts without replicas. Rebalancing gives it some.
//
// A member adds a node only with Consent.
//
// # The same flags on all nodes
//
// With both --initial-cluster and --join, each node decides by its data directory:
//
//	has data               it restarts, whatever the flags are
//	is empty               listed, and no other node has data: it bootstraps
//	                       not listed, or removed: it joins as a new node
//	                       registered with another disk: it fails until it is removed
//	is a removed node's    it moves the data aside, and joins as a new node
//
// The nodes that joined later may be the only ones with data, so Wait also asks every IP address of --join
// (survivorSearch), and waits until the expected nodes respond, and the members that Kubernetes lists.
// If those with data are not among them, and are down for
// longer than Timeout, that looks like a first start; WatchTwins then reports the second cluster once they return.
package bootstrap

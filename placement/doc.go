// Package placement runs the placement group, which is range 1 of the cluster. It is a Raft group with few
// replicas and a small storage engine of its own.
//
// The group replicates the cluster's catalog: the nodes, the directory of ranges, the settings, the jobs of
// operators and the logical compaction floor. Its leader has two more tasks. It is the sequencer, which gives
// out the revisions of the cluster. It also plans where replicas and leaders of ranges should be, but none of that code
// is in this package: see package control.
//
//	every node                          nodes with a replica of range 1
//
//	range leaders ── Join ──► Client ── exchange ──► Service ─► sequencer.Machine: counter, registrations
//	other callers ── calls ─► Client ── call ──────► Service ─► log of range 1 ─► catalog.Catalog
//	reports of the node ────► Client ── Report ────► Service ─► control.Service ─► steps ─► agent
//
// # What the caller has to do
//
//  1. InitEngine prepares the engine of a node that gets a replica when the cluster is created.
//  2. New makes a Service. multiraft.Host.Add adds it to a host, with its StateMachine. Then call Start.
//  3. NewClient makes the Client that every node needs. Then call its Start.
//  4. For a clean shutdown, Release persists the sequencer's counter, so that no revision is skipped.
//  5. Close the Service before the group's host.
//
// # Where to start reading
//
//	client.go        Client.Join; internal/session finds the sequencer and sends the exchanges
//	exchange.go      exchangeServer: how the sequencer responds, and how it proves that it leads
//	service.go       the replica; statemachine.go applies its log; calls.go serves calls to the catalog
//	decisions.go     the batches of cross-range transactions that the group decides
//	control.go       what package control sees of the replica
//
// # This folder
//
// The first four of these packages depend neither on Raft nor on the network.
//
//	catalog    the replicated state
//	sequencer  the protocol between Client and Service
//	balancer   plans splits, merges and moves; split.go decides when a range is split
//	simulate   tries those plans on a cluster in memory
//	control    the leader's planning loop, jobs, quotas and status
//	agent      the half of placement that every node has: it makes the reports and executes the steps
//	inventory  how a node and the leader compare the node's replicas
//	rule       placement rules
//	setting    the tables of the stored records and of the rebalancing settings
//	overview   the health report that operators read
//	gossip     spreads hints between nodes
//	internal   data structures of the above
//
// It may import multiraft, auth, storage, internal and proto; placement/agent also rangegroup.
package placement

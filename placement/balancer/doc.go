// Package balancer decides where ranges live. Its functions read a snapshot of the cluster, and use no clock
// and no network. Plan reads a Cluster and returns two lists. Steps are small, each
// one command to the leader of a range. Refusals say what is not done, and why.
//
//	          directory, reports of the nodes
//	                     │
//	                     ▼
//	Cluster ──► Plan ──► Steps ──► the leaders of the ranges ──► newer descriptors ─┐
//	   ▲                                                                            │
//	   └────────────────────────────────────────────────────────────────────────────┘
//
// The descriptors show which moves are incomplete: a learner is a move that has begun. So a new placement
// leader continues them, and a step that was lost is planned again. Where a range is to end up is a Move. Moves
// are kept in memory from plan to plan, and losing them costs only some needless copies.
//
// Duties of the caller:
//
//  1. Fill in a Cluster and do not change it while Plan reads it. Ranges come in key order.
//  2. Send each step to the leader of its range. The leader refuses it if the generation has changed.
//  3. Set Busy on a range while something is under way for it, and count the snapshots on their way to each
//     node. Set Reserved if a node's free space may be older than its newest replicas.
//  4. Plan again after some seconds, with the Moves, HotSince and Trends of the last plan. Call Advance in between.
//
// Start with cluster.go, then read Planner.Plan in plan.go. It runs the schedulers in order of urgency; most
// have a file of their own. They work on these parts, each of which uses only those above it:
//
//	ledger     ledger.go    the state and load of each node, and its snapshot slots
//	pools      pool.go      the nodes that the placement rules allow for each range
//	survey     survey.go    the replicas of each range, and the ranges that need work
//	moveQueue  moves.go     the moves that are queued or in flight
//	usage      usage.go     the utilization of each node, now and after the queued moves
//	layout     copysets.go  the copyset of each range; runs.go keeps adjacent ranges together
//	draft      draft.go     the steps and refusals so far, and the limits of each scheduler
//
// Ranges are as large as the cluster allows: start with rangesize.go.
//
// No copy is planned unless it fits on its target (fit.go). What fits nowhere is summed up in shortfall.go.
//
// Load moves leaders and replicas only to relieve a node: start with hot.go. Whether leaders are gathered or spread is
// not part of a plan. The caller asks a Chooser for it before each one.
package balancer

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
//  4. Plan again after some seconds, with the Moves, HotSince and Trends of the last plan, and the steps that have
//     failed. Call Advance in between.
//
// # Terms
//
// docs/internals/glossary.md defines those that other packages use too.
//
//   - defect: a node beyond its margin, or a pair of nodes beyond the budget of the copysets. It is the reason for a
//     new layout.
//   - detour: an order of a move's replacements that would spread the range worse than both its old and its new nodes
//     do.
//   - draft: the steps and refusals of the plan that is being made.
//   - heir: a node that takes over data when another node's share is limited.
//   - home: the nodes on which the ranges of a link merge.
//   - layout: the assignment of a pool's ranges to copysets.
//   - ledger: the planner's account of what each node will hold once all planned moves are done.
//   - link: a span in which every boundary near the middle is crossed by many Txns (package link).
//   - margin: how far a node may be from its quota before replicas move.
//   - pool: the ranges with the same replication factor and the same eligible nodes.
//   - recut: the replacement of the boundaries between adjacent busy ranges, so that each node can lead an equal piece.
//   - reserved node: the sequencer's node, while it should lead no busy range.
//   - run: adjacent ranges with the same copyset, or the same leader.
//   - sketch: a proposed layout, which is improved one replica at a time.
//   - survey: the planner's one pass over all ranges, which finds those that need work.
//   - weight: what a range counts for in a layout: its current bytes, or 1 if range sizes are fixed.
//
// # From a survey to a step
//
// Start with cluster.go, then follow Planner.Plan in plan.go through these stages.
//
//  1. Survey. The ledger (ledger.go) opens an account for each node. One pass over the ranges (survey.go) fills the
//     accounts, assigns each range to the pool of nodes that its rule allows (pool.go), and lists the ranges that need work.
//     The moves of the last plan are queued again (moves.go), and count as done, so that nothing is corrected twice.
//     usage.go predicts how busy each node is.
//  2. Layout. Each range has a weight (weights.go), and each node a quota of its pool's weight (quota.go). If a node misses
//     that by more than its margin (margins.go), or too many pairs of nodes share a range, the pool gets a new layout
//     (copysets.go), and the moves to it are queued. If a range is too large for that, it is first halved (halve.go).
//  3. Schedulers. They run in order of urgency, and most have a file of their own. Some plan steps, such as repair.go and
//     merge.go. Others queue more moves, as exchanges that keep the layout valid (exchange.go): hot.go for load, and
//     replicas.go for bytes that weights do not count.
//  4. Steps. Queued moves start as far as their nodes have snapshot slots (moves.go) and disk space (fit.go). Every step
//     passes the draft (draft.go), which allows one per range, and holds back those that have failed lately.
//
// For example, three nodes with one range of 3 GiB are joined by three more:
//
//	plan 1   the new nodes are below their margins, and the whole range is too much for them   Split
//	plan 2   the layout gives them one half, and queues its move                               AddLearner
//	then     the learner has caught up, and finish.go lets it replace an old voter             Promote
//	         the same for the other two replicas; the leader steps aside before it is removed  TransferLeader
//
// # Two ways to a layout
//
// changeLayout (copysets.go) tries them in this order. Neither can replace the other:
//
//   - Moving single replicas (sketch.go) suits a few large, unequal ranges. It is tried if the ranges differ in weight, and
//     each node has at most fillRangesMax of the heavier ones. It copies little more than the minimum. But with many ranges
//     it uses up the budget of node pairs and gets stuck, and it cuts runs of adjacent ranges apart.
//   - The solver (package copyset) suits many similar ranges. It runs if the first way was skipped or has left a defect. It
//     rearranges whole copysets, so it also reduces node pairs. But it treats data as divisible, so with a few large ranges
//     it copies several times the minimum, for a balance that whole ranges cannot reach.
//
// # Other files
//
// strict.go keeps ranges off the nodes that their rules exclude.
// linked.go and gather.go keep the keys that Txns link in one range, outside of any layout.
// rangesize.go says how large ranges may be, runs.go keeps adjacent ones together, and shortfall.go sums up what fits nowhere.
// Whether leaders are gathered or spread is not part of a plan. The caller asks a Chooser for it before each one.
// The Chooser may also reserve the sequencer's node, which reserve.go and handover.go then free of busy ranges.
package balancer

// Package recovery rebuilds ranges that lost quorum from their surviving replicas. Online recovery does so in
// a running cluster; salvage uses the same planner and the same rewrite on copies of data directories.
//
//	survey ─► check ─► fence ─► check ─► rebuild placement ─► compact ─► replay tails ─► rebuild ranges ─► reconcile leases
//
// A replica's tail is the end of its log that it has not applied. The lost replicas may have committed it.
// docs/internals/placement.md gives the reason for each step. Every step is durable and can be
// repeated, and the plan is computed from what the nodes store, so an interrupted recovery resumes by running it again.
//
//	replica.go      what is read from a replica
//	plan.go         which replica of each range survives, and with which keys
//	rewrite.go      the changes to a stopped replica; reused.go drops entries that it cannot apply
//	recreate.go     empty ranges for keys without a surviving replica
//	coordinator.go  the steps, on the node that the operator called; survey.go finds the lost nodes
//	locks.go        healthy ranges with locks whose anchors are rebuilt
//	outcomes.go     batches whose outcomes the placement group may have lost
//	whole.go        the check that no transaction is left partly applied; evidence.go has each node's part
//	inherited.go    keys that a tenant would inherit from a deleted one
//	resume.go       what a restarted node does by itself about an interrupted recovery
//	member.go       each node's part of the steps; fence.go has its durable state
package recovery

// Package control is what the placement leader does besides ordering writes. It collects the nodes' reports, plans and
// executes rebalancing and operators' jobs, shares out quotas, removes decommissioned nodes, and describes all that to
// operators. It sees the placement group only as a Replica: snapshots of the catalog, proposals and the leadership.
//
//	balance.go   the planning loop, and the snapshot of the cluster that package balancer plans from
//	reports.go   what the nodes have reported; fitness.go finds those that are slow or cut off
//	steps.go     executes steps; retries.go backs off; record.go keeps their history
//	jobs.go      operators' moves, merges and scatters; pins.go protects their results
//	quotas.go    the use of quotas; quotarates.go divides rates among the nodes
//	retire.go    the end of a decommission
//	calls.go     checks calls before they are proposed; explain.go and overview.go serve queries
package control

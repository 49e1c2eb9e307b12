// Package simulate runs package balancer on a cluster that exists only in memory. It shows what the balancer
// would do: how long a thousand nodes take until they are balanced, the cost of a lost zone, whether data
// moves to and fro.
//
// Time is simulated and advances from plan to plan. Steps take effect as in a real cluster, and snapshots
// take the time that the nodes' bandwidth allows. Nodes fail and return, and load shifts. A Scenario describes
// the cluster and the events. Run returns a Result with samples over time and the outcome of each
// expectation. The same seed gives the same run.
//
// The loop is closed: the workload (workload.go) sets the load of keys (data.go), nodes serve what their CPUs allow
// and report it (measure.go), and the plan's steps (execute.go) decide which nodes get that load next. The tests of
// this package use it to check how the balancer behaves over hours.
//
// Start with Scenario, then read Run.
package simulate

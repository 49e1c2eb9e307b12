// Package sim runs whole clusters in one test process. The nodes are real. Their file system is in memory and
// can crash, their network is in memory and can be cut, and time is the virtual time of testing/synctest.
//
//	synctest.Test(t, func(t *testing.T) {
//		c := sim.New(t, sim.Options{Nodes: 3, Splits: 4})
//		kv := c.Node(1).KV()
//		c.Kill(2)
//		…
//		c.Restart(2)
//	})
//
// Time passes only while all goroutines wait. So a minute costs only the work that is done in it, and
// timeouts cost nothing. Everything random comes from Options.Seed: the network's delays, the clocks' rates,
// the duration of syncs, what a power failure leaves on a disk, the workload and the faults. Under
// e2e/internal/simulate, the seed also determines the order of goroutines, so that a run replays exactly. A failed
// run leaves its fault schedule and logs in a temporary directory.
//
// Start reading with Cluster. faults.go has the faults of nodes and of the network. Clients is a workload,
// and package history checks its answers. Nemesis injects random faults. A test of random faults combines the
// three:
//
//	clients := c.StartClients(sim.ClientOptions{})
//	c.Nemesis(30*time.Second, sim.AllFaults)
//	clients.Stop()
//	c.Verify(clients)
//
// TestSwarm combines all faults and features, and also checks Raft's safety properties (raftcheck.go).
//
// The tests in this package take -sim.seed to repeat a run, -sim.seeds and -sim.duration for longer runs, and
// -sim.log to print the nodes' logs:
//
//	go run ./e2e/internal/simulate -run TestFaults -sim.seeds=50 -sim.duration=2m
//
// Where a check tolerates something, its comment says why. Quotations are from docs/develop/guarantees.md.
package sim

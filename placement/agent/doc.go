// Package agent is a node's half of placement. Package placement decides where replicas and leaders should
// be; the agent tells it what this node knows, and executes its steps. In TiKV, this is the PD worker.
//
//	placement leader ◄─ reports of ranges, descriptors ─┐
//	  │                                                 │
//	  └─ steps ─► Agent of its node                   Agent of each node
//	                │                                   ▲
//	                ▼                                   │ Led, Changed, Frozen
//	              RangeClient ─► their leaders        rangegroup.Host: the replicas on the node
//
// The agent owns no data. After a restart it learns all it needs from the replicas on this node and from the
// placement leader.
//
// # What it does
//
//   - It reports size and load of the ranges that this node leads, and where they can be split. It also reports
//     the replicas that have failed here.
//   - It executes steps of the balance: splits, merges, transfers, changes of replicas. The placement leader
//     calls the agent of its own node, which sends requests to the leaders of the ranges.
//   - It hands over leaderships of this node; see the next section.
//   - It finishes merges whose coordinator is silent.
//   - It compares the replicas of ranges in the background.
//   - It knows whether this node's disk is full, and the alarms of the cluster.
//
// # Where leaders are
//
// Raft elects the leader of a range, and three files hand the leadership over to another replica. In package
// balancer, leaders.go plans where leaders should be, because only the placement leader knows the load of all
// nodes. In this package, leaders.go acts where a plan would come late or not at all. It hands leaderships to
// the sequencer's node if they are gathered there, and to other nodes if this one stops or does not reach the
// sequencer. In package multiraft, stall.go acts if the disk or the workers of a node hang. It needs neither
// the disk nor placement.
//
// # What the caller has to do
//
//  1. Create the agent with New, after the services in Deps.
//  2. Pass Led, Changed and Frozen to rangegroup.Deps, and Execute to placement.Config.
//  3. Call CheckSpace before the ranges start, so that a full node takes no data.
//  4. Call Run, which returns when its context has ended.
//  5. For a clean shutdown call HandOver after Run, while the ranges still run.
//
// # Where to start reading
//
// Read api.go for what the agent needs, then agent.go, whose Run lists the loops. Each loop has its own file.
package agent

// Package nodechange decides whether it is safe to drain, decommission or remove nodes.
//
// Judge.Check is the only place that does. Admin.Plan returns its verdict with a preview, and Admin.NodeState asks
// for a new one before it changes anything. The command line and the console show that verdict, and add no rules.
//
// The change is one command for all its nodes, which takes effect only if every node still has the state that the verdict
// saw. So concurrent requests are judged one after the other. See placement.Client.ChangeNodeStates.
//
// A Judge learns about the cluster only through the Admin service's queries.
//
//	judge.go         the verdict, and the objections that it is made of
//	transitions.go   which states can follow which
//	drain.go         whether a node can be stopped, and would come back
//	decommission.go  whether the other nodes can take over its replicas
//	remove.go        whether the ranges can do without a lost node
//	survey.go        which replicas count towards a quorum now
//
// etcd's MemberRemove has no way to show a preview or to accept a loss. It follows etcd's rules: see package membership.
package nodechange

// Package admin is the Admin service for operators. It combines what the directory knows of ranges with what
// the nodes report about their replicas. A query about all nodes goes to one of them, which asks the others
// with a NodeStatusRequest.
//
//	service.go   Service and what it needs of the node
//	ranges.go    describes ranges; sends and answers status queries
//	replicas.go  what this node reports about its own replicas
//	directory.go finds ranges by key or ID
//	changes.go   splits, merges, moves and settings; preview.go describes them
//	nodestate.go drains and removes nodes, if the verdict of package nodechange allows it
//	check.go     the consistency check; hashes.go polls the replicas
//	collect.go   physical compaction
//	activity.go  slow requests, watchers and transactions; audit, heat, keys, memory, process and revisionat are alike
//
// The tests that need a cluster are in package api.
package admin

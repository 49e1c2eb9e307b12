// Package kvdiff compares a Pontoon cluster of many ranges with the etcd server that it imitates: the same long random
// sequence of every KV and Lease call with every option goes to an embedded etcd of one member and to a cluster in this
// process, and every field of every answer must be the same, revisions and the codes and texts of errors included.
//
// The keys are few (see package requests) and the ranges' boundaries lie among them, so that most transactions, deletes
// and reads concern several ranges. There are clusters of one node and of three; each call goes to any node.
//
// TestWatchesAsEtcd gives both the same watches beside such a sequence, and compares what the watchers are told.
// TestLockAndElection uses etcd's Lock and Election services on both. TestJSON talks to both as clients without gRPC do.
//
// TestAuthAsEtcd and TestWatchesWithAuth do the same with users, roles and permissions that change, over gRPC
// and JSON. TestAuthFlows has etcd's own scenarios for them. TestNamespaceAsEtcd compares a namespace with a whole etcd.
//
// With -previous.etcd, the answers of etcd's previous release are the expected ones; see previous_test.go.
//
// It is a test only; see diff_test.go, lease_test.go, watch_test.go, lock_test.go, auth_test.go and
// authflows_test.go. Neither side syncs: etcd is told not to, and the nodes' disks are in memory.
//
//	go test ./kvdiff                                                # short
//	go test ./kvdiff -kvdiff.seeds 10 -kvdiff.ops 100000 -timeout 1h # long
//	go test ./kvdiff -run TestWatches -kvdiff.watch.seeds 12 -kvdiff.watch.ops 6000 -timeout 1h
//	go test ./kvdiff -run TestAuthAsEtcd -kvdiff.auth.seeds 12 -kvdiff.auth.ops 45000 -timeout 3h
//	go test ./kvdiff -run TestNamespace -kvdiff.namespace.seeds 12 -kvdiff.namespace.ops 6000 -timeout 1h
//	go test ./kvdiff -kvdiff.seed 42                                # again what failed
package kvdiff

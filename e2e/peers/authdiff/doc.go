// Package authdiff compares package auth with etcd's own store of users and roles. Long random sequences of
// changes and checks go to both. Every error, user, role, revision and decision must be the same, except
// where package auth differs on purpose: its package comment names these points, and the test knows what to
// expect there.
//
// Only one release of etcd's store can be linked. kvdiff compares the previous one's users and roles over gRPC.
//
// It is a test only; see diff_test.go.
//
//	go test ./authdiff -ops 3000000
//	go test ./authdiff -seed 42     # again what failed
package authdiff

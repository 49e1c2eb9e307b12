// Package storage runs Kubernetes' own tests of its storage layer on Pontoon, with and without the watch cache. They call
// every Run function of k8s.io/apiserver/pkg/storage/testing.
//
//	go test -v .                                  all of them; compiling takes minutes at first
//	go test -v -run TestUpstream/cacher/TestGet$  one of them
//	go test -v -etcd FILE                         the same on etcd, to tell a flaky test from a difference
//
// The tests are compiled unchanged from their module. They embed an etcd, so etcd's server module is replaced with the
// stand-in in testdata, which starts a process instead. Each test gets a new node, with ranges that split the tests' keys.
package storage

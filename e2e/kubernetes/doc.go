// Package kubernetes runs a real kube-apiserver on a cluster of processes whose ranges are cut inside
// /registry/, while the apiserver and nodes of the cluster are killed.
//
//	go test -v .                              a short run; it builds the apiserver, which takes minutes at first
//	go test -v -run TestTwoAPIServers         two apiservers under full load on six nodes, compared with etcd
//	go test -v -run TestFigures -figures -objects 5000
//	                                          the figures of docs/deploy/kubernetes.md, beside those with etcd
//	go test -v -run TestConsistentLists -figures
//	                                          small lists from the apiserver's cache, compared with etcd
//	go test -v -run TestMigration -migrate-mib 1024
//	                                          the downtime of an in-place migration from etcd
//
// -apiserver, -pontoon and -etcd-dir name programs that are already built.
//
// apiserver.go starts the apiserver, and world.go has its clients: they change objects, watch them, and
// compare at the end. Package storage runs Kubernetes' own tests of its storage layer.
package kubernetes

// Package cmd holds the program, and the packages that wire the other folders together.
//
// # This folder
//
//	pontoon          the commands; its doc.go says where each one is
//	pontoon/node     assembles and runs a node; users embed it
//	pontoon/salvage  saves what is left in data directories, by running nodes on them
//
// It may import api, cluster, router, txn, placement, rangegroup, watch, lease, backup, multiraft, storage, auth, audit,
// internal and proto.
package cmd

// Package pontoon has no code. Pontoon is an etcd v3 store whose keyspace is split into ranges, each its own
// Raft group.
//
// The binary is cmd/pontoon. Package cmd/pontoon/node embeds a node in another program, and package client
// has an option for programs that use etcd's Go client. docs/internals/architecture.md describes the other packages.
package pontoon

// Package pontoon has no code. Pontoon is an etcd v3 store whose keyspace is split into ranges, each its own
// Raft group.
//
// The binary is cmd/pontoon. Package cmd/pontoon/node embeds a node in another program, and package client
// has an option for programs that use etcd's Go client. These two are the packages for users. The other public
// packages stay compatible, but get no new exported names; docs/internals/architecture.md describes them.
package pontoon

// Package pontoon has no code. Pontoon is an etcd v3 store whose keyspace is split into ranges, each its own
// Raft group.
//
// The binary is cmd/pontoon. Three packages are for users: cmd/pontoon/node embeds a node in another program, client
// has an option for programs that use etcd's Go client, and multiraft/fsm replicates your own state machines. The other
// public packages stay compatible, but get no new exported names; docs/internals/architecture.md describes them.
package pontoon

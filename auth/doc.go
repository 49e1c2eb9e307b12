// Package auth decides which client may do what. It has etcd's users, roles, permissions and tokens. It
// knows no network, starts no goroutine and writes no file: the caller replicates, stores and sends what it
// returns.
//
//	placement group               each node                        each request
//
//	AuthCommand                                                    token ─► Tokens.Identify ─► Identity
//	     │                                                                                       │
//	     ▼        Since: AuthDelta                                                               ▼
//	   State ────────────────────► Copy.With ─► Copy ───────────────────────────────────► Copy.Check
//	     │
//	     └─► records on disk       Authenticate: Passwords.Check ─► Tokens.Issue
//
// # The numbers
//
//   - The version counts all changes.
//   - The fence is the version of the last change that took something away from a client. Requests that were
//     permitted by an older copy must be checked again. Changes that only add do not move it, so that nothing
//     waits for them.
//   - The auth revision is etcd's. Clients see it, and JWTs have it. It also tells identities from each
//     other: one is over when its user got another password at a later revision, or was deleted and made
//     again.
//
// # What the caller has to do
//
//   - Apply is deterministic. So the commands bring everything random: hashes of passwords, and the token key
//     for AuthEnable (NewTokenKey).
//   - A change is answered when Result.Fence is in force on all nodes.
//   - A node may permit a request by the copy it has. Before it refuses one, it must make sure that the copy
//     is current, and then ask again: Identify, too, as the token may be newer than the copy.
//   - Passwords.Check and Tokens.Issue get the same copy, even if there is a newer one by then.
//   - A client that is named by its certificate is Identity{name, Certified}.
//   - A cluster that begins with a snapshot file has no token key. While NeedsTokenKey is true, the node
//     itself sends AuthEnable. If root has no password yet either, it sends AuthInitialize: see initial.go.
//
// pass.go is for the layers below the services: it carries the permission of a request in its context.
//
// # Where we differ from etcd
//
//   - An identity ends with its user's password or namespace, and with nothing else. In etcd each change of any
//     user ends all JWTs, but for some calls none.
//   - The name of a tenant's user cannot be added again once it is deleted: see retired.go.
//   - There are two more built-in roles, ViewerRole and OperatorRole.
//   - A user can have a namespace: see namespace.go and tenant.go.
//   - A range whose end is not above its key is checked as its key alone.
//   - Granting a permission again replaces its type even if the role has others that begin with the same key.
//     etcd 3.7 keeps the old one as well.
//
// # Where to start reading
//
//	state.go     State, and how a change is committed; commands.go: what each of etcd's methods changes
//	tenant.go    tenants; retired.go: their former names and prefixes; legacy.go, deleted.go: the rules before 0.9.0
//	             reservation.go: prefixes whose tenant is being created
//	copy.go      Copy and its checks; pieces.go: permissions, compiled
//	token.go     tokens of both kinds, and simple ones; jwt.go: the others
//	password.go  bcrypt; internal/flow/turns decides which request may use it next
//	delta.go     what a copy lacks; records.go: the form on disk; etcd.go: the form in snapshot files
//
// # This folder
//
// It may import internal and proto.
package auth

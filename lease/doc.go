// Package lease implements etcd's leases on one node. It grants, renews, looks up and revokes leases for the
// node's clients. For the ranges that the node leads, it ends expired leases and asks for registrations:
// without one, a range attaches no key to a lease.
//
// # Where the state is
//
// A lease consists of a record and of keys:
//
//   - The record is a system key. It holds the lease's incarnation, its time to live, whether it is being
//     revoked, and the spans in which it may have keys. Records are ordered by ID, and split into ranges like
//     user keys. The leader of a record's range decides whether the lease exists and whether it has expired.
//   - The keys lie in any ranges of user keys. Before a range attaches a key to a lease, it
//     registers: a span around the key is added to the record.
//
// This package stands between the two, and holds no state that has to survive. If it forgets an expired
// lease, the leader of the record's range reports the lease again.
//
// # How requests go through it
//
//	TimeToLive, Leases ────────────────────────► Records.Step ─► leader of the record's range
//
//	Grant, Register ─► queue for that range ───► Records.Step ─► under load, one call for all that wait
//
//	KeepAlive ─► queue for the record's range ─► Records.Step ─► one call renews up to 4,096 leases
//
//	Revoke (a client) ──────────────────► Mark ─┐
//	Expired (a leader) ─► limited rate ─► Mark ─┴► Revoker: deletes the keys, at one revision ─► Drop
//
//	Register (a leader) ─► add the range's span to the record ─► the leader attaches keys
//
// # What the caller has to do
//
// Call New, then Start. After that, all methods may be called from any goroutine. Grant, Revoke, TimeToLive
// and Leases block until they have an answer or their context ends. KeepAlive, Register and Expired do not
// block; the callbacks that they get must not block either. Close fails everything that is under way, calls
// the outstanding callbacks, and returns when no goroutine is left.
//
// # Rules
//
//   - A lease is identified by its id and its incarnation, because an id can be granted again.
//   - The record is deleted after the keys. As long as it exists, its leader reports the lease, so no keys
//     are left.
//   - A client's revocation is answered when the keys are deleted. So no request shows a marked lease as alive:
//     it waits until the record is gone.
//   - Only one revocation of a lease runs on a node. Other requests to end the lease wait for it.
//   - Work that waits for one range holds nothing that other ranges need: see stalls.go and package batching.
//   - If a context has a leaseowner.Filter, the leases of other owners are missing for that call.
//   - A client may use a lease if it has permission for all keys of the lease. Permitted finds that out, mostly without
//     listing the keys.
//
// Start reading with Service in service.go. Then generate.go has the choice of IDs, renew.go keep-alives, revoke.go the
// end of a lease, expire.go the pacing of expiry, timers.go the handover of TTLs, register.go the registrations of
// ranges, writer.go their batching with grants, permit.go the permissions of clients, ended.go the ended leases for
// backups, and api.go the interfaces that the caller implements.
//
// # This folder
//
// It may import auth, internal and proto.
package lease

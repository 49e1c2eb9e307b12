// Package compat checks that the current code opens the data directories and backups of every release. A cluster that was
// killed starts with one node of three down, which joins later.
//
// testdata has a directory for each release, named after its commit. In it, clean.tar.xz holds a cluster that was
// stopped with SIGTERM, and killed.tar.xz one that was stopped with SIGKILL. Each archive contains:
//
//	n0, n1, n2  the data directories, with the peer addresses 127.0.0.1:23800 to 23802
//	now.json    etcdctl get "" --from-key -w json
//	past.json   the same, at the revision in past.rev
//	lease.json  etcdctl lease timetolive ID --keys -w json
//	ranges.txt  pontoon range list
//	user        root's name and password; the user "reader" may read k/, and q/ has a quota (not in a434c06)
//	backup      a full and an incremental backup (only in clean.tar.xz, and not in a434c06)
//
// The archives of daeb9e6 also have blob files with overwritten and deleted values, and a history with splits, a
// merge and cross-range transactions. Those of 3423e6a add placement rules, a node label that was set online, four
// lease ranges with checkpointed leases, and the user "oncall" with the viewer role:
//
//	rules.json  pontoon rule list -o json
//	leases.txt  etcdctl lease list, sorted
//
// Those of 504b7af add stored range statistics, versions with links to their predecessors, read and connection quotas,
// and a finished adoption into blue/:
//
//	quotas.json     pontoon quota list -o json
//	adoptions.json  pontoon adopt status -o json
//
// Those of 4d33b2f add namespaces, leases with owners, a full lease quota for the user "green", a fence on left/, and
// identity marks. clean.tar.xz is a later state of the cluster in killed.tar.xz, which has cross-range transactions in flight:
//
//	namespaces.json  pontoon namespace list -o json
//	owners.json      pontoon leases list -o json
//	tenant.json      all keys, as "green" sees them
//	flights.json     each writer's keys, which now.json lacks, and its last acknowledged value (only in killed.tar.xz)
//
// Those of ba5d6e1 add the tenants "gold", which has compacted its history, "again", which was deleted and created again,
// and "idle", which has no user. The adoptions "blue" and "grey" have fencing tokens, and "grey" was never cut. In
// killed.tar.xz, the placement group has committed batches that their ranges have not resolved:
//
//	tenants.json  pontoon tenant list -o json
//	former.rev    a revision at which the predecessor of "again" had a key
//	members.txt   etcdctl member list
//	n3            the directory of a node that was removed while it was stopped, with the peer address 127.0.0.1:23803
//
// Those of 21e2143 add the name of the deleted tenant "gone", and the record of rebalancing steps, which has a merge:
//
//	plan.json  pontoon balance plan --since 24h -o json
//
// Those of c97eb30 add values of 3 KB in blob files, and backups that were written with the check of their key order.
//
// Those of b843255 add the retired name and prefix of "gone", the user "mover" with the operator role, and placement
// rules with and without fallback. In earlier releases, every rule that requires or forbids labels fell back:
//
//	retired.json  pontoon tenant list --retired -o json
//
// Package multiraft/fsm has its own archives.
package compat

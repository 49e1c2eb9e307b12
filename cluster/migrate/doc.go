// Package migrate turns the data directory of an etcd member into that of a Pontoon node, in place. A directory
// from `etcdutl snapshot restore` takes the same path.
//
//	Inspect ─► read member/ ─► agree with the peers ─► import into migration/ ─► Commit
//	           (etcddir)       (choose.go)             own files, or a peer's    (staging.go)
//
// # Rules
//
//   - etcd's files are only read.
//   - The chosen state is a function of the members' files. Nothing is voted on or stored before the import is
//     complete, so a member that is killed starts over and reaches the same result.
//   - A member never accepts a state that lacks something that it knows to be committed.
//   - No member chooses while another cannot read its files, or while their offers contradict each other. A member
//     whose files are unreadable takes the state of the others only if they have chosen before it started.
//   - Existing Pontoon data is moved aside, never deleted, and only once its replacement is complete.
//
// Start with DataDir.Prepare in prepare.go, which also implements --force-new-cluster, and then Run in run.go.
// inspect.go decides whether a directory needs an import, agree.go collects the offers, and peers.go has both ends of
// the Migration service. import.go writes the data, also for `pontoon import` and for restores.
package migrate

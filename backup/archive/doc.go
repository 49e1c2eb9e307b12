// Package archive keeps backups of a cluster: the history of all keys since the last full backup, in many
// files that a store.Store holds. A restore reads the cluster as it was at any revision since then.
//
// A backup at revision R is a manifest with a list of pieces. A piece is a rectangle, keys × revisions, and has every
// version in it. The pieces of an increment begin after the revision of its base, the backup before it. Those of a full
// backup begin with everything that compactions have left. If history was held since the last backup, that is every
// version since then. A piece has the keys of one range, or about 256 MiB of a larger one.
//
//	revision
//	   R2 ┌───────┬─────────┬──┐ increment
//	   R1 ├───────┴───┬─────┴──┤ increment, before the ranges were split
//	   R0 ├────┬──────┴────────┤ full backup
//	      │    │               │
//	    0 └────┴───────────────┘ keys
//
// # Files
//
//	cluster.json                                the cluster that the archive belongs to
//	latest.json                                 the newest backup, so that its loss is detected
//	manifests/NAME.json                         a backup
//	data/FROM-TO/SPAN-RANDOM.zst                a piece; see piece.go
//	data/FROM-TO/RANDOM.zst.age                 an encrypted piece
//	data/FROM-TO/users-RANDOM.json[.age]        users and roles; see users.go
//	data/FROM-TO/settings-RANDOM.json[.age]     quotas and other settings; see settings.go
//	unfinished/REVISION-BASE-RUN.json           a backup that is being made, with its pieces so far
//	dropped/NAME.json                           a backup that was pruned and whose pieces go next
//	checked/NAME.json                           when a backup was verified
//	corrupt/NAME.json                           a backup in which a bad file, or repeated versions, were found
//	incomplete/…                                an archive of backups that lack ranges; see incomplete.go
//
// NAME is REVISION-BASE, or REVISION-BASE-SEQ for further backups of one revision. A full backup has the base
// 0. Manifests have the checksums of the data files, and the other JSON files their own; see checksum.go.
//
// # Rules
//
//   - D1: the history after a backup is held until the next one exists. The hold moves; it never ends and
//     begins again.
//   - D2: each manifest's pieces tile the keys, and the chain of its bases tiles the revisions. Every reader
//     proves that before it reads.
//   - D3: a piece has a name of its own and is never overwritten, even if two nodes write the same keys.
//   - D4: a manifest names only pieces that were read back, and that are there when it is written.
//   - D5: an archive belongs to one cluster, and a chain to one history; see Witness. A rebuilt or restored
//     cluster is another one, even with the same ID. A forced one starts a new chain; see forced.go.
//   - D6: a manifest is never rewritten, and an increment names the fingerprint of its base.
//   - D7: all backups of a chain have the same recipients.
//   - D8: an incomplete backup is never among the complete ones, and is never a base.
//   - D9: a writer checks the versions of a piece as its readers do. An unchecked chain is replaced by the next
//     scheduled backup, and kept until then; see unchecked.go.
//   - D10: a full backup has no history from before the last deletion of a tenant; see deleted.go.
//   - D11: without an identity, an encrypted backup reveals no key, tenant or user name; see seal.go.
//
// # Where to start reading
//
// Archive.Run in run.go makes a backup, on one node. It asks other nodes to write the pieces, which is
// Archive.Write. begin.go decides what it builds on. plan.go finds the pieces for a revision, and
// read.go merges them. history.go is the source for a new cluster, whose nodes divide the keys among themselves by
// the summaries of the pieces: see summary.go, extents.go and leases.go.
package archive

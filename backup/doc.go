// Package backup and those below it handle data outside the cluster, in our formats and etcd's.
//
// This package reads the versions of all keys between a compaction floor and a revision, each exactly once.
// Saved in etcd's order they are a snapshot, and summed up they are HashKV.
//
// # This folder
//
//	archive    full and incremental backups: their files, schedules, locations and pruning
//	restore    fills a new node's data directory from a snapshot, a backup or an etcd
//	undecided  lets a backup read around transactions whose outcome is unavailable
//	etcdfile   writes and reads etcd's database file, which is the format of snapshots
//	etcddir    reads the data directory of a stopped etcd member
//	etcdwal    reads its write-ahead log
//	internal   checks that several of these share
//
// It may import storage, auth, internal and proto.
package backup

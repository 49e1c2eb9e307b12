// Package upgrade upgrades a cluster of processes from each release to the current code, node by node and
// under load, and rolls it back. The releases are built from the repository's history.
//
// upgrade_test.go has the steps of docs/operate/rolling-upgrades-and-rollback.md, and load.go the clients that
// must not notice them. watchers.go adds a prev_kv watcher for each node.
package upgrade

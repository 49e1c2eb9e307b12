// Package upgrade upgrades clusters of processes to the current code. The releases are built from the repository's
// history.
//
// From the latest release, the upgrade is rolling and under load, and is also rolled back. upgrade_test.go has the
// steps of docs/operate/rolling-upgrades-and-rollback.md, and load.go the clients that must not notice them.
// watchers.go adds a prev_kv watcher for each node, and bank_test.go batches of cross-range transactions.
// Older releases need a full restart: see older_test.go. baseline_test.go upgrades a node of a cluster that has not
// finalized such a restart.
package upgrade

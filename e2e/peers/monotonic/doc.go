// Package monotonic takes clusters of etcd and of Pontoon through elections, restarts, migration and recovery, and
// checks that the numbers which clients compare never go back. It has only tests.
package monotonic

// Package eval decides what an etcd request means. It is a pure function from (state, request) to (writes,
// response), without goroutines, clock, network or locks. These packages use it:
//
//	api                  checks requests
//	router               divides a read among ranges, and assembles their responses into one
//	rangegroup/pipeline  evaluates writes to one range, before they have a revision
//	txn                  evaluates writes to several ranges
//
// Where to start reading:
//
//	eval.go      Env and State (what a request is evaluated against), Result, Put, DeleteRange
//	txn.go       Txn: decide all comparisons, check the path that is taken, then execute it
//	overlay.go   the writes of the txn so far, laid over the state before it
//	revision.go  provisional revisions: what they decide, and how they are replaced in the end
//	read.go      a RangeRequest as a plan, its parts, and their assembly
//	paged.go     a State that is read in pages from the ranges; pagedops.go: operations on it
//	plan.go      what a request over several ranges needs of each: locks, and what to see under them
//	check.go     the checks that need no state; spans.go: the keys that a request touches
//
// The behaviour is that of etcd 3.7, quirks included. e2e/peers/evaldiff compares the two, field by field.
package eval

// Package model checks the commit protocol of package txn by exhaustive search. It contains only tests, and shares no
// code with the implementation.
//
// One attempt writes a range that logs its lock, and compares a key in a range that locks in memory. Its decider is
// either the anchor's range, which also locks in memory, or the placement group. One put competes for the compared key.
// The decider, the compared range and the sequencer each change leaders at most once. Deposed leaders keep running, and
// their uncommitted entries may survive. The coordinator may give up, and recovery may abort the attempt, at any time.
//
// A message stays in the network once it is sent, so it can arrive late, repeatedly or never. Only Open and Prepare
// arrive at most once, because they are never resent.
//
// Raft and the sequencer's proof are assumed to be correct. A proof of leadership and the lookup that follows it are
// one step, so the implementation must look the attempt up again after the proof. The model omits splits, merges,
// follower reads, permissions and graceful handovers of the sequencer.
//
//	state_test.go   the state and its invariants
//	steps_test.go   the protocol
//	search_test.go  the rules, the search and the tests
//
// With -v, the tests print a shortest schedule that fails without each rule.
package model

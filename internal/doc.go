// Package internal holds what several top-level folders need and none owns. A package with one subject
// belongs in the folder of that subject.
//
// # This folder
//
//	flow/       batching, queues, and the budgets of memory and disk bandwidth
//	observe/    what a node records about itself: load, heat, logs and problems
//	peer/       what nodes know of each other: identity, liveness, TLS and time
//	revision/   the messages and proofs by which revisions stay in one order
//	sys/        the operating system: CPUs, cgroups, descriptors and sockets
//	tenancy/    tenants, namespaces, quotas, and the gate of adoptions
//	text/       parsing and formatting for operators
//	testing/    support for tests
//	clock       monotonic time
//	retry       backoff
//	tasks       counts a service's goroutines, and reuses them
//	ordered     B-trees
//	extsort     sorts more records than fit in memory
//	spanindex   finds the spans that overlap a span
//	threshold   sizes at which code changes its strategy, which tests can lower
//	invariants  checks that are too expensive for production
//	lint        the project's rules, as tests
//
// It may import proto.
package internal

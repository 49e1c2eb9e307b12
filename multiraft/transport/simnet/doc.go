// Package simnet is a network in memory. It is for tests that run a whole cluster in one process under
// virtual time (testing/synctest).
//
// It behaves like TCP connections between machines. Frames of one direction and class arrive in order. A cut
// holds them back until it is healed, or until the connection is closed because it is silent. A crash loses
// them. A call whose connection broke fails with ErrLost, and may or may not have been delivered. Nodes share
// no memory, because everything is copied.
//
// Each direction has a random generator with a seed of its own. So a run repeats as far as the scheduler of
// goroutines allows. Every frame is part of the hash by which replayed runs are compared. Start with Network.
package simnet

// Package guard decides which requests of clients reach the services. The interceptor of package api asks
// it for every call, and for every message that a client sends on a stream.
//
//	client ─► interceptor ─► rule of the method ─► identity ─► copy of the users and roles ─► service
//	                                                                    │
//	                                          refused? ask for a newer copy, and check again
//
// # Rules
//
//   - A method without a rule is refused, whether auth is on or off. So a new method has to get one.
//   - A stale copy of the users and roles never causes a refusal. A refusal rests on a copy that has every change of
//     users and roles that was answered before the request came.
//   - A permitted request has an auth.Pass in its context. While auth is on, services refuse a request
//     without one.
//   - Requests arrive with full keys. One that was not translated with its user's current namespace is refused.
//
// # Where to start reading
//
//	rules.go      what each method needs
//	guard.go      permits and refuses calls; stream.go does it for the messages of streams
//	identity.go   finds out which client asks
//	needs.go      the keys of each request
//	viewer.go     what the viewer role may ask, and how keys are removed from its responses
//	operator.go   what the operator role may ask, and what is withheld from it
//	fresh.go      the newest copy, for refusals
package guard

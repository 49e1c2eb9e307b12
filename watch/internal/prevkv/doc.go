// Package prevkv finds the previous versions of events, for watchers with prev_kv.
//
// An event without Prev says nothing about its previous version. A Reader takes that from the first of these:
//
//  1. The event created its key, so no previous version exists.
//  2. The Source has supplied it, because a Demand covered the key. For history, Link adds those that were read anyway.
//  3. Another stream has fetched it, and the event still has it (fetch.go).
//  4. The event is part of a large deletion, whose previous versions are fetched in pages (pages.go).
//  5. It is fetched alone. If that was slow, those of the next events are read ahead (reader.go).
//
// A node has one Store, and each client's stream has a Reader. No lock of this package is held during a call of the Source
// or of a caller's function, so callers may hold their own.
package prevkv

package bulk

import (
	"bytes"
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Entry is a key as it should be.
type Entry struct {
	Key, Value []byte
	Leased     bool
}

// Source calls fn for each entry, in ascending order of keys, and stops at its first error. An entry need only be valid
// during the call. A source is a backup, a file or an earlier revision.
type Source func(fn func(Entry) error) error

// Options say what a comparison may change.
type Options struct {
	// Span has all keys of the source.
	Span Span
	// Base is the revision after which a modified key is a conflict. It must not be in the future.
	Base int64
	// Overwrite replaces other values. Without it, they are conflicts.
	Overwrite bool
	Extra     ExtraKeys
	// Progress gets the number of keys that were compared so far.
	Progress func(keys int64)
}

// ExtraKeys says what happens to keys that the source lacks.
type ExtraKeys int

// IgnoreExtra does not even read all of them, so it is fast for a few keys in a large span.
const (
	IgnoreExtra ExtraKeys = iota
	CountExtra
	DeleteExtra
)

// Counts is the result of a comparison. Each key is in one field.
type Counts struct {
	Create, Replace, Delete int64 // the changes to make

	Same    int64
	Differ  int64 // conflicts: they have another value, and Overwrite is not set
	Newer   int64 // conflicts: they would be replaced or deleted, but were modified after the base revision
	Extra   int64 // the source lacks them, and DeleteExtra is not set
	Skipped int64 // they have a lease in the source or in the cluster, so they belong to a client that may be gone
}

// Total is the number of changes to make.
func (c Counts) Total() int64 { return c.Create + c.Replace + c.Delete }

// examplesMax is the number of changes and of conflicts that are kept for messages.
const examplesMax = 10

// Example is one of the first changes.
type Example struct {
	Verb string // create, replace or delete
	Key  []byte
}

// Changes are the differences between a source and the cluster. They are in a temporary file, so they must be closed.
type Changes struct {
	Counts
	LeasedDeletions int64 // the part of Delete that has a lease
	First           []Example
	Conflicts       [][]byte // the first keys of Differ and Newer

	base    int64
	removal bool // all keys up to the base revision are deleted, so whole spans can be
	spool   *spool
}

// Close removes the temporary file.
func (c *Changes) Close() { c.spool.close() }

// Each calls fn for each key that will change, in order.
func (c *Changes) Each(fn func(key []byte, deletion bool)) error {
	return c.spool.all().each(func(ch change) error {
		fn(ch.key, ch.del)
		return nil
	})
}

// Compare finds the changes that make the cluster's keys equal to those of a source. It writes nothing.
func Compare(ctx context.Context, kv pb.KVClient, source Source, opt Options) (*Changes, error) {
	return compare(ctx, kv, source, opt, false)
}

// Base returns the revision after which a modified key is a conflict.
func (c *Changes) Base() int64 { return c.base }

// PlanRemoval finds the changes that delete all keys of a span up to a base revision, including those with a lease.
func PlanRemoval(ctx context.Context, kv pb.KVClient, span Span, base int64, progress func(keys int64)) (*Changes, error) {
	empty := func(func(Entry) error) error { return nil }
	return compare(ctx, kv, empty, Options{Span: span, Base: base, Extra: DeleteExtra, Progress: progress}, true)
}

func compare(ctx context.Context, kv pb.KVClient, source Source, opt Options, removal bool) (*Changes, error) {
	spool, err := newSpool()
	if err != nil {
		return nil, err
	}
	c := &comparison{
		Changes: &Changes{base: opt.Base, removal: removal, spool: spool},
		opt:     opt,
		live:    Scan{Span: opt.Span, KeysOnly: removal}.open(ctx, kv),
	}
	defer c.live.closeStream()
	if err := c.run(ctx, source); err != nil {
		c.Close()
		return nil, err
	}
	return c.Changes, nil
}

// comparison merges a source with the live keys.
type comparison struct {
	*Changes
	opt      Options
	live     *cursor
	compared int64
}

func (c *comparison) run(ctx context.Context, source Source) error {
	err := source(func(wanted Entry) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		live, err := c.find(wanted.Key)
		if err != nil {
			return err
		}
		return c.compareEntry(wanted, live)
	})
	if err != nil {
		return err
	}
	if c.opt.Extra != IgnoreExtra {
		if err := c.takeExtra(nil); err != nil {
			return err
		}
	}
	return c.spool.flush()
}

// find moves past a key in the cluster, and returns it, or nil if it is absent.
func (c *comparison) find(key []byte) (live *mvccpb.KeyValue, err error) {
	if c.opt.Extra == IgnoreExtra {
		err = c.live.seek(key)
	} else {
		err = c.takeExtra(key)
	}
	if err != nil {
		return nil, err
	}
	live, err = c.live.peek()
	if live == nil || !bytes.Equal(live.Key, key) {
		return nil, err
	}
	c.live.advance()
	return live, nil
}

// takeExtra handles the live keys before a key of the source, or with nil, all remaining ones.
func (c *comparison) takeExtra(before []byte) error {
	for {
		live, err := c.live.peek()
		if live == nil {
			return err
		}
		if before != nil && bytes.Compare(live.Key, before) >= 0 {
			return nil
		}
		if err := c.compareExtra(live); err != nil {
			return err
		}
		c.live.advance()
	}
}

// compareEntry decides about a key of the source. live is nil if the cluster lacks it.
func (c *comparison) compareEntry(wanted Entry, live *mvccpb.KeyValue) error {
	c.countKey()
	switch {
	case wanted.Leased, live.GetLease() != 0:
		c.Skipped++
	case live == nil:
		c.Create++
		return c.add("create", change{key: wanted.Key, value: wanted.Value})
	case bytes.Equal(live.Value, wanted.Value):
		c.Same++
	case live.ModRevision > c.base:
		c.Newer++
		c.Conflicts = addExample(c.Conflicts, live.Key)
	case !c.opt.Overwrite:
		c.Differ++
		c.Conflicts = addExample(c.Conflicts, live.Key)
	default:
		c.Replace++
		return c.add("replace", change{key: wanted.Key, value: wanted.Value, guard: live.ModRevision})
	}
	return nil
}

// compareExtra decides about a key that the source lacks.
func (c *comparison) compareExtra(live *mvccpb.KeyValue) error {
	c.countKey()
	leased := live.Lease != 0
	switch {
	case leased && !c.removal:
		c.Skipped++
	case c.opt.Extra != DeleteExtra:
		c.Extra++
	case live.ModRevision > c.base:
		c.Newer++
		c.Conflicts = addExample(c.Conflicts, live.Key)
	default:
		c.Delete++
		if leased {
			c.LeasedDeletions++
		}
		return c.add("delete", change{key: live.Key, guard: live.ModRevision, del: true, leased: leased})
	}
	return nil
}

func (c *comparison) countKey() {
	c.compared++
	c.opt.Progress(c.compared)
}

func (c *comparison) add(verb string, ch change) error {
	if len(c.First) < examplesMax {
		c.First = append(c.First, Example{Verb: verb, Key: bytes.Clone(ch.key)})
	}
	return c.spool.add(ch)
}

func addExample(keys [][]byte, key []byte) [][]byte {
	if len(keys) >= examplesMax {
		return keys
	}
	return append(keys, bytes.Clone(key))
}

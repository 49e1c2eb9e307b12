package bulk

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Source calls fn for each key as it should be, in ascending order, and stops at its first error. A key need only be
// valid during the call. A source is a backup, a file or an earlier revision.
type Source func(fn func(*mvccpb.KeyValue) error) error

// Client is what a comparison reads from.
type Client struct {
	KV    pb.KVClient
	Watch pb.WatchClient
}

// Options say what a comparison may change.
type Options struct {
	// Span has all keys of the source.
	Span Span
	// Prefix is the common prefix of the span, by which Changes.Directories are found.
	Prefix []byte
	// Base is the revision after which a modified or deleted key is a conflict. It must not be in the future.
	Base int64
	// Overwrite replaces other values. Without it, they are conflicts.
	Overwrite bool
	// IfUnchanged only replaces the keys that still have the source's mod revision.
	IfUnchanged bool
	// Ordered keeps the order of the source's mod revisions, except for Kubernetes' objects.
	Ordered bool
	// Force creates keys even if some of the history after Base is compacted.
	Force bool
	Extra ExtraKeys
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

// Counts is the result of a comparison. Each key is in one field, or is a conflict.
type Counts struct {
	Create, Replace, Delete int64 // the changes to make

	Same    int64
	Extra   int64 // the source lacks them, and DeleteExtra is not set
	Skipped int64 // they have a lease in the source, or have one and the source lacks them
	Records int64 // see Span.Skips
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

// Directory is a completion of the prefix up to the next slash, and the number of its keys that change.
type Directory struct {
	Prefix []byte
	Keys   int64
}

// Changes are the differences between a source and the cluster. They are in temporary files, so they must be closed.
type Changes struct {
	Counts
	LeasedDeletions int64 // the part of Delete that has a lease
	Revisions       int64 // how many of the source's revisions are replayed in order
	First           []Example
	Directories     []Directory // the first ones
	Conflicts       Conflicts   // Apply adds to them

	opt       Options
	removal   bool       // all keys up to the base revision are deleted, so whole spans can be
	deletions *deletions // nil if no key can be created
	spool     spool      // all changes, by key
	ordered   spool      // a copy of those with a rank
	ranked    int64
	lastKey   []byte
	largest   change        // of the puts
	roundTrip time.Duration // as measured by Check
}

// Close ends the watch for deletions, and removes the temporary files.
func (c *Changes) Close() {
	if c.deletions != nil {
		c.deletions.close()
	}
	c.spool.close()
	c.ordered.close()
	c.Conflicts.keys.close()
}

// Each calls fn for each key that will change, in order.
func (c *Changes) Each(fn func(key []byte, deletion bool)) error {
	return c.spool.all().each(func(ch change) error {
		fn(ch.key, ch.del)
		return nil
	})
}

// Compare finds the changes that make the cluster's keys equal to those of a source. It writes nothing. ctx must last
// until they are applied.
func Compare(ctx context.Context, client Client, source Source, opt Options) (*Changes, error) {
	changes := &Changes{opt: opt}
	if !opt.IfUnchanged {
		var err error
		if changes.deletions, err = watchDeletions(ctx, client, opt); err != nil {
			return nil, err
		}
	}
	return compare(ctx, client.KV, source, changes)
}

// Base returns the revision after which a modified key is a conflict.
func (c *Changes) Base() int64 { return c.opt.Base }

// PlanRemoval finds the changes that delete all keys of a span up to a base revision, including those with a lease.
func PlanRemoval(ctx context.Context, kv pb.KVClient, opt Options) (*Changes, error) {
	opt.Extra = DeleteExtra
	empty := func(func(*mvccpb.KeyValue) error) error { return nil }
	return compare(ctx, kv, empty, &Changes{opt: opt, removal: true})
}

func compare(ctx context.Context, kv pb.KVClient, source Source, changes *Changes) (*Changes, error) {
	c := &comparison{
		Changes: changes,
		live:    Scan{Span: changes.opt.Span, KeysOnly: changes.removal}.open(ctx, kv),
		catchUp: sync.OnceValue(func() error { return changes.deletions.catchUp(ctx) }),
	}
	defer c.live.closeStream()
	if err := c.run(ctx, source); err != nil {
		c.Close()
		return nil, err
	}
	if c.deletions != nil && c.Create == 0 {
		c.deletions.close()
	}
	return changes, nil
}

// comparison merges a source with the live keys.
type comparison struct {
	*Changes
	live     *cursor
	catchUp  func() error
	compared int64
}

func (c *comparison) run(ctx context.Context, source Source) error {
	err := source(func(wanted *mvccpb.KeyValue) error {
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
	if err := c.spool.flush(); err != nil || c.ranked == 0 {
		return err
	}
	return c.sortRanked(ctx)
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
func (c *comparison) compareEntry(wanted, live *mvccpb.KeyValue) error {
	c.countKey()
	switch {
	case c.opt.Span.Skips(wanted.Key):
		c.Records++
	case wanted.Lease != 0:
		c.Skipped++
	case live == nil:
		return c.compareAbsent(wanted)
	case live.Lease != 0:
		return c.Conflicts.add(live.Key, Leased)
	case bytes.Equal(live.Value, wanted.Value):
		return c.compareSame(live)
	case c.opt.IfUnchanged && live.ModRevision != wanted.ModRevision:
		return c.Conflicts.add(live.Key, Outdated)
	case live.ModRevision > c.opt.Base:
		return c.Conflicts.add(live.Key, Newer)
	case !c.opt.Overwrite && !c.opt.IfUnchanged:
		return c.Conflicts.add(live.Key, Differs)
	default:
		c.Replace++
		return c.addPut("replace", wanted, live.ModRevision)
	}
	return nil
}

func (c *comparison) compareAbsent(wanted *mvccpb.KeyValue) error {
	if c.opt.IfUnchanged {
		return c.Conflicts.add(wanted.Key, Deleted)
	}
	switch deleted, err := c.deletedAt(wanted.Key); {
	case err != nil:
		return err
	case deleted != 0:
		return c.Conflicts.add(wanted.Key, Deleted)
	}
	c.Create++
	return c.addPut("create", wanted, 0)
}

// compareSame finds the keys that an interrupted run has revived. That run could not report them.
func (c *comparison) compareSame(live *mvccpb.KeyValue) error {
	if !c.opt.IfUnchanged && live.CreateRevision > c.opt.Base {
		switch deleted, err := c.deletedAt(live.Key); {
		case err != nil:
			return err
		case deleted != 0 && deleted < live.CreateRevision:
			return c.Conflicts.add(live.Key, Revived)
		}
	}
	c.Same++
	return nil
}

// deletedAt is deletions.of. Its first call waits for the watch, so a write that creates nothing needs no history.
func (c *comparison) deletedAt(key []byte) (int64, error) {
	if err := c.catchUp(); err != nil {
		return 0, err
	}
	return c.deletions.of(key)
}

// compareExtra decides about a key that the source lacks.
func (c *comparison) compareExtra(live *mvccpb.KeyValue) error {
	c.countKey()
	leased := live.Lease != 0
	switch {
	case c.opt.Span.Skips(live.Key):
		c.Records++
	case leased && !c.removal:
		c.Skipped++
	case c.opt.Extra != DeleteExtra:
		c.Extra++
	case live.ModRevision > c.opt.Base:
		return c.Conflicts.add(live.Key, Newer)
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

func (c *comparison) addPut(verb string, wanted *mvccpb.KeyValue, guard int64) error {
	put := change{key: wanted.Key, value: wanted.Value, guard: guard}
	if c.opt.Ordered && !adopt.IsKubernetesObject(put.value) {
		put.rank = wanted.ModRevision
		c.ranked++
	}
	if len(put.key)+len(put.value) > len(c.largest.key)+len(c.largest.value) {
		c.largest = change{key: bytes.Clone(put.key), value: bytes.Clone(put.value)}
	}
	return c.add(verb, put)
}

func (c *comparison) add(verb string, ch change) error {
	if len(c.First) < examplesMax {
		c.First = append(c.First, Example{Verb: verb, Key: bytes.Clone(ch.key)})
	}
	c.lastKey = append(c.lastKey[:0], ch.key...)
	c.countDirectory(ch.key)
	return c.spool.add(ch)
}

func (c *comparison) countDirectory(key []byte) {
	last := len(c.Directories) - 1
	if last >= 0 && bytes.HasPrefix(key, c.Directories[last].Prefix) {
		c.Directories[last].Keys++
		return
	}
	slash := bytes.IndexByte(key[len(c.opt.Prefix):], '/')
	if slash >= 0 && len(c.Directories) < examplesMax {
		prefix := key[:len(c.opt.Prefix)+slash+1]
		c.Directories = append(c.Directories, Directory{Prefix: bytes.Clone(prefix), Keys: 1})
	}
}

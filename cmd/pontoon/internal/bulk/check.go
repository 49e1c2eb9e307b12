package bulk

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Check changes nothing, and returns the error that Apply would meet in a full quota, or if the client may not write
// the first key.
func (c *Changes) Check(ctx context.Context, kv pb.KVClient, deletions bool, full []quota.Full) error {
	next, err := c.spool.read()
	if err != nil {
		return err
	}
	for probed := false; ; {
		ch, err := next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case ch.del && !deletions:
			continue
		case !ch.del && slices.ContainsFunc(full, func(f quota.Full) bool { return f.Refuses(ids.UserKey(ch.key), ch.guard != 0) }):
			return rpctypes.ErrGRPCNoSpace
		}
		if !probed {
			// No key has this revision. A transaction is authorized even if its condition fails.
			probed, ch.guard = true, -1
			if err := (&writer{kv: kv, done: &Applied{}}).apply(ctx, []change{ch}); err != nil {
				return err
			}
		}
	}
}

// Each calls fn for each key that differs, in order.
func (c *Changes) Each(fn func(key []byte, deletion bool)) error {
	next, err := c.spool.read()
	for err == nil {
		var ch change
		if ch, err = next(); err == nil {
			fn(ch.key, ch.del)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

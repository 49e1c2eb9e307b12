package bulk

import (
	"bytes"
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Reason says why a key is not as requested.
type Reason int

// The reasons for a conflict.
const (
	Differs  Reason = iota // it has another value, and Options.Overwrite is not set
	Newer                  // it was written after the base revision
	Outdated               // with Options.IfUnchanged, it has another revision than in the source
	Deleted                // another client has deleted it
	Leased                 // it has a lease, unlike in the source
	Revived                // it was created just after another client had deleted it
	Reasons                // the number of reasons
)

// Conflicts are the keys that are not as requested.
type Conflicts struct {
	Counts [Reasons]int64
	First  [Reasons][][]byte

	keys spool
}

// Total is the number of conflicts.
func (c *Conflicts) Total() int64 { return c.keys.count }

func (c *Conflicts) add(key []byte, reason Reason) error {
	c.Counts[reason]++
	if len(c.First[reason]) < examplesMax {
		c.First[reason] = append(c.First[reason], bytes.Clone(key))
	}
	return c.keys.add(change{key: key})
}

// Read calls fn with the current state of each conflicting key that exists, in no particular order.
func (c *Conflicts) Read(ctx context.Context, kv pb.KVClient, fn func(*mvccpb.KeyValue) error) error {
	const keysPerRead = 32 // the values may be large
	if err := c.keys.flush(); err != nil {
		return err
	}
	return c.keys.all().inBatches(keysPerRead, func(batch []change) error {
		found, err := readKeys(ctx, kv, batch, false)
		if err != nil {
			return err
		}
		for _, live := range found {
			if live == nil {
				continue
			}
			if err := fn(live); err != nil {
				return err
			}
		}
		return nil
	})
}

// readKeys returns the current state of each change's key, or nil if it is absent.
func readKeys(ctx context.Context, kv pb.KVClient, batch []change, keysOnly bool) ([]*mvccpb.KeyValue, error) {
	read := &pb.TxnRequest{}
	for _, ch := range batch {
		get := &pb.RangeRequest{Key: ch.key, KeysOnly: keysOnly}
		read.Success = append(read.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
	}
	resp, err := withRetries(ctx, func() (*pb.TxnResponse, error) { return kv.Txn(ctx, read) })
	if err != nil {
		return nil, err
	}
	found := make([]*mvccpb.KeyValue, len(batch))
	for i, op := range resp.Responses {
		if kvs := op.GetResponseRange().GetKvs(); len(kvs) > 0 {
			found[i] = kvs[0]
		}
	}
	return found, nil
}

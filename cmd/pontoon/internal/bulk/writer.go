package bulk

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// writer applies a part of the changes, one transaction at a time.
type writer struct {
	kv      pb.KVClient
	changes *Changes
	pace    *pacer
	results *tally

	// batchSize is the size of the next batch. A quota admits a large transaction and then rejects all writers of
	// the prefix until it is paid off, so batches shrink when they are throttled, and slowly grow back to batchMax.
	batchSize, batchMax int
	opsMax              int // the operations in a transaction; it shrinks if the server allows fewer
}

func (w *writer) run(ctx context.Context, part spoolPart) error {
	var batch []change
	size := 0
	err := part.each(func(ch change) error {
		changeSize := 2*len(ch.key) + len(ch.value) // the guard repeats the key
		if len(batch) >= w.batchSize || size+changeSize > txnBytesMax {
			if err := w.write(ctx, batch); err != nil {
				return err
			}
			batch, size = batch[:0], 0
		}
		batch = append(batch, ch)
		size += changeSize
		return nil
	})
	if err != nil {
		return err
	}
	return w.write(ctx, batch)
}

func (w *writer) write(ctx context.Context, batch []change) error {
	if len(batch) == 0 {
		return nil
	}
	if err := w.pace.wait(ctx, len(batch)); err != nil {
		return err
	}
	if w.changes.removal {
		resp, err := w.send(ctx, spanDeletion(batch, w.changes.base))
		if resp.GetSucceeded() {
			w.results.addDone(batch...)
			return nil
		}
		if err != nil && !isRejected(err) {
			return err
		}
	}
	return w.writeInChunks(ctx, batch, w.opsMax)
}

func (w *writer) writeInChunks(ctx context.Context, batch []change, size int) error {
	for chunk := range slices.Chunk(batch, size) {
		if err := w.writeGuarded(ctx, chunk); err != nil {
			return err
		}
	}
	return nil
}

// writeGuarded makes changes in one transaction, with a guard for each key. It repeats that without the keys whose
// guards have failed.
func (w *writer) writeGuarded(ctx context.Context, batch []change) error {
	for len(batch) > 0 {
		resp, err := w.send(ctx, guardedTxn(batch))
		switch {
		case isRejected(err) && len(batch) == 1:
			return rejection(batch[0], err)
		case isRejected(err): // the server has lower limits, or one of the keys is at fault
			half := (len(batch) + 1) / 2
			if is(err, rpctypes.ErrGRPCTooManyOps) {
				w.opsMax = min(w.opsMax, half)
			}
			return w.writeInChunks(ctx, batch, half)
		case err != nil:
			return err
		case resp.Succeeded:
			w.results.addDone(batch...)
			return nil
		}
		if batch, err = w.settleModified(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// settleModified counts the changes whose keys were modified since the comparison, and returns the others.
func (w *writer) settleModified(ctx context.Context, batch []change) (rest []change, _ error) {
	read := &pb.TxnRequest{}
	for _, ch := range batch {
		get := &pb.RangeRequest{Key: ch.key, KeysOnly: true}
		read.Success = append(read.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
	}
	resp, err := withRetries(ctx, func() (*pb.TxnResponse, error) { return w.kv.Txn(ctx, read) })
	if err != nil {
		return nil, err
	}
	for i, ch := range batch {
		var modRevision int64
		if found := resp.Responses[i].GetResponseRange().GetKvs(); len(found) > 0 {
			modRevision = found[0].ModRevision
		}
		if modRevision == ch.guard {
			rest = append(rest, ch)
			continue
		}
		// The modification may be an earlier attempt of this change, whose response was lost.
		done := modRevision == 0
		if !ch.del {
			if done, err = w.hasValue(ctx, ch); err != nil {
				return nil, err
			}
		}
		if done {
			w.results.addDone(ch)
		} else {
			w.results.addConflict(ch.key)
		}
	}
	return rest, nil
}

// hasValue reports whether a key is as a put would leave it. Values are read singly, because those of others may be large.
func (w *writer) hasValue(ctx context.Context, put change) (bool, error) {
	resp, err := withRetries(ctx, func() (*pb.RangeResponse, error) { return w.kv.Range(ctx, &pb.RangeRequest{Key: put.key}) })
	if err != nil || len(resp.Kvs) == 0 {
		return false, err
	}
	live := resp.Kvs[0]
	return live.Lease == 0 && bytes.Equal(live.Value, put.value), nil
}

// send sends a transaction until it has an answer. Its guards make that safe.
func (w *writer) send(ctx context.Context, txn *pb.TxnRequest) (*pb.TxnResponse, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	throttled := false
	resp, err := withRetries(ctx, func() (*pb.TxnResponse, error) {
		// An interruption lets the attempt finish, so that it is counted, and has no effect after the command has ended.
		resp, err := w.kv.Txn(context.WithoutCancel(ctx), txn)
		throttled = throttled || isThrottled(err)
		return resp, err
	})
	if throttled {
		w.batchSize = max(w.batchSize/4, 1)
	} else {
		w.batchSize = min(w.batchSize+1, w.batchMax)
	}
	return resp, err
}

func guardedTxn(batch []change) *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	for _, ch := range batch {
		txn.Compare = append(txn.Compare, &pb.Compare{
			Key: ch.key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: ch.guard},
		})
		if ch.del {
			txn.Success = append(txn.Success, deleteOp(ch.key, nil))
		} else {
			put := &pb.PutRequest{Key: ch.key, Value: ch.value}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
	}
	return txn
}

// spanDeletion deletes everything from the first key of a batch to its last, unless a key there is newer than base.
func spanDeletion(batch []change, base int64) *pb.TxnRequest {
	start, end := batch[0].key, ids.Next(batch[len(batch)-1].key)
	unmodified := &pb.Compare{
		Key: start, RangeEnd: end, Target: pb.Compare_MOD, Result: pb.Compare_LESS,
		TargetUnion: &pb.Compare_ModRevision{ModRevision: base + 1},
	}
	return &pb.TxnRequest{Compare: []*pb.Compare{unmodified}, Success: []*pb.RequestOp{deleteOp(start, end)}}
}

func deleteOp(key, end []byte) *pb.RequestOp {
	del := &pb.DeleteRangeRequest{Key: key, RangeEnd: end}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: del}}
}

// isRejected reports whether the server has refused a transaction for its size or content.
func isRejected(err error) bool {
	switch status.Code(err) {
	case codes.InvalidArgument:
		return true
	case codes.ResourceExhausted:
		return !is(err, rpctypes.ErrGRPCNoSpace) && !isThrottled(err)
	}
	return false
}

// rejection names the key that the server has refused.
func rejection(ch change, err error) error {
	reason := cli.Plain(err)
	if is(err, rpctypes.ErrGRPCRequestTooLarge) {
		reason += "; the limit is the nodes' --max-request-bytes"
	}
	return fmt.Errorf("failed to write %s (key: %s, value: %s): %s",
		ShortKey(ch.key), humanize.Bytes(uint64(len(ch.key))), humanize.Bytes(uint64(len(ch.value))), reason)
}

// ShortKey quotes a key for a message, and leaves out the middle of a long one.
func ShortKey(key []byte) string {
	const widthMax = 120
	return term.Shortened(strconv.Quote(string(key)), widthMax)
}

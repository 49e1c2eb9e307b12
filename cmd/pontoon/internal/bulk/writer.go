package bulk

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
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
	parts   []spoolPart
	ordered bool // it writes only the changes with a rank; otherwise only those without
	pace    *pacer
	results chan<- outcome

	// batchSize is the size of the next batch. A quota admits a large transaction and then rejects all writers of
	// the prefix until it is paid off, so batches shrink when they are throttled, and slowly grow back to batchMax.
	batchSize, batchMax int
	opsMax              int // the operations in a transaction; it shrinks if the server allows fewer
}

func (w *writer) run(ctx context.Context) error {
	for _, part := range w.parts {
		if err := w.writePart(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

func (w *writer) writePart(ctx context.Context, part spoolPart) error {
	var batch []change
	size := 0
	err := part.each(func(ch change) error {
		if ranked := ch.rank != 0; ranked != w.ordered {
			return nil
		}
		changeSize := 2*len(ch.key) + len(ch.value) // the guard repeats the key
		full := len(batch) >= w.batchSize || size+changeSize > txnBytesMax
		nextRevision := len(batch) > 0 && batch[0].rank != ch.rank
		if full || nextRevision {
			if err := w.write(ctx, batch); err != nil {
				return err
			}
			batch, size = make([]change, 0, len(batch)), 0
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
	if w.changes.removal && !enclosesRecords(batch) {
		txn := spanDeletion(batch, w.changes.opt.Base)
		resp, err := withRetries(ctx, func() (*pb.TxnResponse, error) { return w.send(ctx, txn) })
		if resp.GetSucceeded() {
			w.results <- outcome{done: batch}
			return nil
		}
		// These refusals may concern only a gap between the keys.
		closed := codeOf(err) == codes.FailedPrecondition
		denied := codeOf(err) == codes.PermissionDenied
		if err != nil && !isRejected(err) && !closed && !denied {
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

// writeGuarded makes changes in one transaction, with a guard for each key. It repeats that until it has an answer, and
// without the keys whose guards have failed.
func (w *writer) writeGuarded(ctx context.Context, batch []change) (err error) {
	var r retrier
	for {
		if batch, err = w.dropDeleted(ctx, batch); err != nil || len(batch) == 0 {
			return err
		}
		resp, sendErr := w.send(ctx, guardedTxn(batch))
		switch {
		case isRejected(sendErr) && len(batch) == 1:
			w.results <- outcome{rejection: rejection(batch[0], sendErr)}
			return nil
		case isRejected(sendErr): // the server has lower limits, or one of the keys is at fault
			half := (len(batch) + 1) / 2
			if is(sendErr, rpctypes.ErrGRPCTooManyOps) {
				w.opsMax = min(w.opsMax, half)
			}
			return w.writeInChunks(ctx, batch, half)
		case sendErr != nil:
			err = r.wait(ctx, sendErr)
		case resp.Succeeded:
			w.results <- outcome{done: batch, revision: resp.Header.GetRevision()}
			return nil
		default:
			batch, err = w.settleModified(ctx, batch)
		}
		// An attempt whose response was lost may have created keys, and others may have deleted them since.
		if err == nil && !isThrottled(sendErr) && slices.ContainsFunc(batch, change.creates) {
			err = w.changes.deletions.catchUp(ctx)
		}
		if err != nil {
			return err
		}
	}
}

// dropDeleted reports the keys to create that others have deleted, and returns the other changes.
func (w *writer) dropDeleted(ctx context.Context, batch []change) ([]change, error) {
	rest := make([]change, 0, len(batch))
	for _, ch := range batch {
		if ch.creates() {
			switch deleted, err := w.changes.deletions.of(ch.key); {
			case err != nil:
				return nil, err
			case deleted != 0:
				if err := w.settleDeleted(ctx, ch, deleted); err != nil {
					return nil, err
				}
				continue
			}
		}
		rest = append(rest, ch)
	}
	return rest, nil
}

// settleDeleted reports a key to create that was deleted at a revision. An attempt whose response was lost may have
// created it after that, which the tally then names as a revival.
func (w *writer) settleDeleted(ctx context.Context, ch change, deleted int64) error {
	switch exists, err := w.hasValue(ctx, ch); {
	case err != nil:
		return err
	case exists:
		w.results <- outcome{done: []change{ch}, revision: deleted + 1}
	default:
		w.results <- outcome{conflict: ch.key, reason: Deleted}
	}
	return nil
}

// settleModified reports the changes whose keys were modified since the comparison, and returns the others.
func (w *writer) settleModified(ctx context.Context, batch []change) (rest []change, _ error) {
	found, err := readKeys(ctx, w.kv, batch, true)
	if err != nil {
		return nil, err
	}
	for i, ch := range batch {
		live := found[i]
		if live.GetModRevision() == ch.guard {
			rest = append(rest, ch)
			continue
		}
		// The modification may be an earlier attempt of this change, whose response was lost.
		done := ch.del && live == nil
		if !ch.del && live != nil {
			if done, err = w.hasValue(ctx, ch); err != nil {
				return nil, err
			}
		}
		switch {
		case done:
			w.results <- outcome{done: []change{ch}, revision: live.GetCreateRevision()}
		case live == nil:
			w.results <- outcome{conflict: ch.key, reason: Deleted}
		default:
			w.results <- outcome{conflict: ch.key, reason: Newer}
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

// send makes one attempt at a transaction.
func (w *writer) send(ctx context.Context, txn *pb.TxnRequest) (*pb.TxnResponse, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// An interruption lets the attempt finish, so that it is counted, and has no effect after the command has ended.
	resp, err := w.kv.Txn(context.WithoutCancel(ctx), txn)
	if isThrottled(err) {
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
			txn.Success = append(txn.Success, putOp(ch))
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

// enclosesRecords reports whether a spanDeletion would also delete the cluster's own records.
func enclosesRecords(batch []change) bool {
	first, last := batch[0].key, batch[len(batch)-1].key
	return string(first) < gate.StatePrefix && gate.StatePrefix < string(last)
}

func putOp(ch change) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: ch.key, Value: ch.value}}}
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

package bulk

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

const (
	// txnOpsMax and txnBytesMax are what a transaction may have, with the defaults of a server.
	txnOpsMax   = 128
	txnBytesMax = 1 << 20
	// A throttled transaction is retried after throttlePause, for up to throttleMax.
	throttlePause = 250 * time.Millisecond
	throttleMax   = 10 * time.Minute
)

// Applied says what has become of the changes.
type Applied struct {
	Done int64
	// Changed keys were written by others since they were compared. They are left alone.
	Changed int64
}

// Apply makes the changes, in transactions. Deletions are left out unless they are asked for. Each change
// requires that the key is as it was compared. After an error, a new comparison finds what is left to do.
// Under a write quota it slows down. progress may be nil.
func (c *Changes) Apply(
	ctx context.Context, kv pb.KVClient, deletions bool, progress func(Applied),
) (done Applied, err error) {
	next, err := c.spool.read()
	if err != nil {
		return done, err
	}
	w := &writer{kv: kv, done: &done, ops: txnOpsMax}
	var batch []change
	size := 0
	flush := func() error {
		if err := w.apply(ctx, batch); err != nil {
			return err
		}
		if batch, size = batch[:0], 0; progress != nil {
			progress(done)
		}
		return nil
	}
	for {
		ch, err := next()
		if errors.Is(err, io.EOF) {
			err = flush()
			return done, err
		}
		if err != nil {
			return done, err
		}
		if ch.del && !deletions {
			continue
		}
		n := len(ch.value) + 2*len(ch.key)
		if len(batch) >= w.ops || len(batch) > 0 && size+n > txnBytesMax {
			if err := flush(); err != nil {
				return done, err
			}
		}
		batch, size = append(batch, ch), size+n
	}
}

// writer sends the transactions of a restore.
type writer struct {
	kv   pb.KVClient
	done *Applied
	// ops is the size of the next batch. A quota admits a large transaction and then rejects all writers of
	// the prefix until it is paid off, so batches shrink when they are throttled.
	ops int
}

// send sends a transaction, and retries it while it is throttled. A throttled request has had no effect.
func (w *writer) send(ctx context.Context, txn *pb.TxnRequest) (*pb.TxnResponse, error) {
	for began, first := time.Now(), true; ; first = false {
		r, err := w.kv.Txn(ctx, txn)
		switch {
		case !is(err, rpctypes.ErrGRPCRequestTooManyRequests):
			w.ops = min(w.ops+1, txnOpsMax)
			return r, err
		case time.Since(began) > throttleMax:
			return nil, fmt.Errorf("writes were throttled for %v; see pontoon quota list: %v", throttleMax, err)
		case !clock.Sleep(ctx, throttlePause):
			return nil, ctx.Err()
		case first:
			w.ops = max(w.ops/4, 1)
		}
	}
}

// apply makes changes in one transaction. If a key has changed, the halves are tried by themselves.
func (w *writer) apply(ctx context.Context, batch []change) error {
	if len(batch) == 0 {
		return nil
	}
	txn := &pb.TxnRequest{}
	for _, ch := range batch {
		txn.Compare = append(txn.Compare, &pb.Compare{
			Key: ch.key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: ch.guard},
		})
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{
			RequestPut: &pb.PutRequest{Key: ch.key, Value: ch.value},
		}}
		if ch.del {
			op = &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
				RequestDeleteRange: &pb.DeleteRangeRequest{Key: ch.key},
			}}
		}
		txn.Success = append(txn.Success, op)
	}
	r, err := w.send(ctx, txn)
	switch {
	case err == nil && r.Succeeded:
		w.done.Done += int64(len(batch))
		return nil
	case err != nil && (len(batch) == 1 || !tooMany(err)):
		return err
	case len(batch) == 1:
		w.done.Changed++
		return nil
	}
	half := len(batch) / 2
	if err := w.apply(ctx, batch[:half]); err != nil {
		return err
	}
	return w.apply(ctx, batch[half:])
}

// tooMany reports whether a server takes only smaller transactions.
func tooMany(err error) bool {
	return is(err, rpctypes.ErrGRPCTooManyOps) || is(err, rpctypes.ErrGRPCRequestTooLarge)
}

// is compares an error with one of etcd's, which only its message identifies.
func is(err, etcds error) bool {
	return err != nil && status.Convert(err).Message() == status.Convert(etcds).Message()
}

// change is a change of a key.
type change struct {
	key, value []byte
	guard      int64 // the key's mod revision; 0: there is no such key
	del        bool
}

// spool keeps changes in a temporary file without a name.
type spool struct {
	f *os.File
	w *bufio.Writer
}

func (s *spool) open() (err error) {
	if s.f, err = os.CreateTemp("", "pontoon-restore-*"); err != nil {
		return err
	}
	s.w = bufio.NewWriter(s.f)
	return os.Remove(s.f.Name())
}

func (s *spool) close() { _ = s.f.Close() }

func (s *spool) flush() error { return s.w.Flush() }

func (s *spool) add(ch change) error {
	head := binary.AppendUvarint(nil, uint64(ch.guard)<<1|bit(ch.del))
	head = binary.AppendUvarint(head, uint64(len(ch.key)))
	head = binary.AppendUvarint(head, uint64(len(ch.value)))
	for _, part := range [][]byte{head, ch.key, ch.value} {
		if _, err := s.w.Write(part); err != nil {
			return err
		}
	}
	return nil
}

func bit(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

// read returns a function that returns one change after the other, and then io.EOF.
func (s *spool) read() (next func() (change, error), err error) {
	if _, err := s.f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	r := bufio.NewReader(s.f)
	return func() (ch change, err error) {
		var n [3]uint64
		for i := range n {
			if n[i], err = binary.ReadUvarint(r); err != nil {
				return ch, err
			}
		}
		ch.guard, ch.del = int64(n[0]>>1), n[0]&1 == 1
		both := make([]byte, n[1]+n[2])
		ch.key, ch.value = both[:n[1]], both[n[1]:]
		_, err = io.ReadFull(r, both)
		return ch, err
	}, nil
}

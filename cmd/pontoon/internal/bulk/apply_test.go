package bulk

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// store takes transactions. It refuses those with more than max operations, and those with a key in changed.
type store struct {
	pb.KVClient
	max     int
	changed string
	done    []string
}

func (s *store) Txn(_ context.Context, r *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	if len(r.Success) > s.max {
		return nil, rpctypes.ErrGRPCTooManyOps
	}
	if len(r.Success) != len(r.Compare) {
		return nil, fmt.Errorf("%d changes with %d guards", len(r.Success), len(r.Compare))
	}
	for _, c := range r.Compare {
		if string(c.Key) == s.changed {
			return &pb.TxnResponse{}, nil
		}
	}
	for _, op := range r.Success {
		if d := op.GetRequestDeleteRange(); d != nil {
			s.done = append(s.done, "-"+string(d.Key))
		} else {
			s.done = append(s.done, string(op.GetRequestPut().Key))
		}
	}
	return &pb.TxnResponse{Succeeded: true}, nil
}

// TestApply: a key that was changed meanwhile is left alone, and only that one. Servers may take smaller
// transactions than usual.
func TestApply(t *testing.T) {
	for _, deletions := range []bool{false, true} {
		var c Changes
		if err := c.spool.open(); err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		var want []string
		for i := range 300 {
			ch := change{key: fmt.Appendf(nil, "%03d", i), guard: int64(i), del: i%10 == 0}
			if !ch.del {
				ch.value = []byte(strings.Repeat("x", i*100))
			}
			if err := c.add(ch, "change"); err != nil {
				t.Fatal(err)
			}
			switch {
			case i == 123:
			case !ch.del:
				want = append(want, string(ch.key))
			case deletions:
				want = append(want, "-"+string(ch.key))
			}
		}
		if err := c.spool.flush(); err != nil {
			t.Fatal(err)
		}
		s := &store{max: 50, changed: "123"}
		done, err := c.Apply(t.Context(), s, deletions, nil)
		if err != nil || done.Changed != 1 || done.Done != int64(len(want)) || !slices.Equal(s.done, want) {
			t.Errorf("deletions %v: %+v, %v; %d keys were written, want %d",
				deletions, done, err, len(s.done), len(want))
		}
	}
}

// readOnly is a store on which the client may not write.
type readOnly struct{ pb.KVClient }

func (readOnly) Txn(context.Context, *pb.TxnRequest, ...grpc.CallOption) (*pb.TxnResponse, error) {
	return nil, rpctypes.ErrGRPCPermissionDenied
}

func TestCheck(t *testing.T) {
	var c Changes
	if err := errors.Join(c.spool.open(), c.add(change{key: []byte("a"), guard: 7}, "set back"),
		c.add(change{key: []byte("b")}, "create"), c.spool.flush()); err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, tc := range []struct {
		prefix string
		level  quota.Level
		want   error
	}{
		{"a", quota.NoNewKeys, nil}, {"a", quota.NoChanges, rpctypes.ErrGRPCNoSpace},
		{"b", quota.NoNewKeys, rpctypes.ErrGRPCNoSpace}, {"c", quota.NoChanges, nil},
	} {
		full := []quota.Full{{Span: (&quota.Quota{Prefix: tc.prefix}).Span(), Level: tc.level}}
		if err := c.Check(t.Context(), &store{max: 1, changed: "a"}, false, full); !errors.Is(err, tc.want) {
			t.Errorf("%+v: %v", tc, err)
		}
	}
	if err := c.Check(t.Context(), readOnly{}, false, nil); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("without the permission to write: %v", err)
	}
}

// throttled is a store with a write quota: after a transaction it rejects others until that is paid off.
type throttled struct {
	store
	perWrite time.Duration
	until    time.Time
}

func (s *throttled) Txn(ctx context.Context, r *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	if time.Now().Before(s.until) {
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	s.until = time.Now().Add(time.Duration(len(r.Success)) * s.perWrite)
	return s.store.Txn(ctx, r)
}

func TestApplyUnderWriteQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Changes
		if err := c.spool.open(); err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for i := range 600 {
			if err := c.add(change{key: fmt.Appendf(nil, "%03d", i)}, "create"); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.spool.flush(); err != nil {
			t.Fatal(err)
		}
		s := &throttled{store: store{max: txnOpsMax}, perWrite: time.Second}
		if done, err := c.Apply(t.Context(), s, false, nil); err != nil || done.Done != 600 || len(s.done) != 600 {
			t.Errorf("%+v, %v; %d keys were written", done, err, len(s.done))
		}
		s.until = time.Now().Add(24 * time.Hour)
		if _, err := c.Apply(t.Context(), s, false, nil); err == nil || !strings.Contains(err.Error(), "quota") {
			t.Errorf("throttled permanently: %v", err)
		}
	})
}

// strained is a store that is often busy, has memory for 20 keys, and compacts after every fourth call.
type strained struct {
	pb.KVClient
	keys  []string
	calls int64
}

func (s *strained) Range(_ context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	s.calls++
	revision := 1 + s.calls/4
	switch {
	case s.calls%7 == 0:
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	case r.Revision != 0 && r.Revision < revision:
		return nil, rpctypes.ErrGRPCCompacted
	case r.Limit > 20:
		return nil, status.Error(codes.ResourceExhausted, "too large")
	}
	from, _ := slices.BinarySearch(s.keys, string(r.Key))
	to := min(from+int(r.Limit), len(s.keys))
	out := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: revision}, More: to < len(s.keys)}
	for _, key := range s.keys[from:to] {
		out.Kvs = append(out.Kvs, &mvccpb.KeyValue{Key: []byte(key)})
	}
	return out, nil
}

func TestPagesOfStrainedCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &strained{}
		for i := range 500 {
			s.keys = append(s.keys, fmt.Sprintf("%03d", i))
		}
		live := pages{ctx: t.Context(), kv: s, next: []byte{}, limit: firstPage}
		var got []string
		err := live.load()
		for ; err == nil && live.head() != nil; err = live.skip() {
			got = append(got, string(live.head().Key))
		}
		if err != nil || !slices.Equal(got, s.keys) {
			t.Errorf("read %d of %d keys: %v", len(got), len(s.keys), err)
		}
	})
}

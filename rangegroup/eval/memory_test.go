package eval_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// largeValues is a state with 1,000 keys of 64 KiB. It counts those that are read.
type largeValues struct {
	eval.State
	read int
}

var largeValue = eval.Version{Mod: 1, Create: 1, Version: 1, Value: make([]byte, 64<<10)}

func (s *largeValues) Latest([]byte, bool) (eval.Version, bool, error) {
	s.read++
	return largeValue, true, nil
}

func (s *largeValues) Scan(span ids.Span, _ bool, fn func([]byte, *eval.Version) bool) error {
	for i := range 1000 {
		if key := ids.UserKey(fmt.Appendf(nil, "a%03d", i)); span.Contains(key) && !fn(key, &largeValue) {
			break
		}
		s.read++
	}
	return nil
}

// TestAllowance: a txn that writes stops reading where its memory ends, in each kind of operation.
func TestAllowance(t *testing.T) {
	gets, puts := then(put("z", "v")), then()
	for i := range 100 {
		key := fmt.Sprint("a", i)
		gets.Success = append(gets.Success, op(get(key, "")))
		puts.Success = append(puts.Success, op(&pb.PutRequest{Key: []byte(key), PrevKv: true}))
	}
	for name, req := range map[string]*pb.TxnRequest{
		"range": then(put("z", "v"), get("a", "b")), "gets": gets, "puts": puts,
		"delete": then(&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), PrevKv: true}),
	} {
		for _, inUse := range []int64{0, 4 << 20} {
			state, memory := &largeValues{}, &eval.Allowance{Broker: budget.New(8 << 20), Class: budget.Writes} // 32 keys fit
			memory.Broker.Count(budget.Writes, inUse)
			_, err := eval.Txn(&eval.Env{State: state, Self: 2, Current: 1, Memory: memory}, req)
			retry := errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests)
			if status.Code(err) != codes.ResourceExhausted || retry != (inUse > 0) || state.read > 33 {
				t.Errorf("%s with %d bytes in use: %v after %d keys", name, inUse, err, state.read)
			}
		}
	}
}

package eval

import (
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// freeBytes is how large a response may get before it needs memory of the budget.
var freeBytes = threshold.New("eval.freeBytes", 128<<10, 100)

// responseCopies is how many copies of a response are in memory: as keys, encoded, and as garbage.
const responseCopies = 3

// Allowance is the memory for the keys that requests return. Evaluation takes more as it reads, and fails instead of
// waiting if there is none. A nil Allowance has no limit. It is not safe for concurrent use.
type Allowance struct {
	Broker *budget.Broker
	// Class is budget.Lists if the owner can wait and try again. Otherwise it is budget.Writes, for which
	// lists always leave room.
	Class budget.Class
	// Max, if positive, is the size of keys and values beyond which a response fails with ResourceExhausted.
	Max int64
	// Grant is the memory that it holds. The owner may set it beforehand, and must release it.
	Grant budget.Grant
	// Short is the number of bytes that a request needed when it failed for lack of memory, or 0.
	Short int64
	used  int64
}

// Reuse makes the grant available again, after all responses were dropped.
func (a *Allowance) Reuse() {
	if a != nil {
		a.used, a.Short = 0, 0
	}
}

// keep accounts for more bytes in the response.
func (e *evaluator) keep(bytes int) error {
	a := e.env.Memory
	if e.kept += int64(bytes); e.env.ResponseMax > 0 && e.kept > int64(e.env.ResponseMax) {
		return ErrLargeResponse
	}
	if a.exceedsMax(e.kept) {
		return errAboveMax
	}
	if a == nil || a.Broker.Limit() == 0 || e.kept <= int64(freeBytes.Get()) {
		return nil
	}
	need := responseCopies * e.kept
	if err := a.check(e.kept); err != nil {
		return err
	}
	a.used, e.charged = a.used+need-e.charged, need
	return a.grow(a.used, need)
}

var errAboveMax = status.Error(codes.ResourceExhausted, "pontoon: the response is larger than its caller allows")

func (a *Allowance) exceedsMax(bytes int64) bool { return a != nil && a.Max > 0 && bytes > a.Max }

// Most returns how many bytes of keys one response may have, or 0 if there is no limit.
func (a *Allowance) Most() int64 {
	if a.Broker.Limit() == 0 {
		return 0
	}
	return a.Broker.Most(budget.Lists) / responseCopies
}

// Reserve takes the memory for keys that are read before the evaluation, which then uses the same memory for
// its response. bytes is the size of all such keys. The errors are those of an evaluation that lacks memory.
func (a *Allowance) Reserve(bytes int64) error {
	if a.exceedsMax(bytes) {
		return errAboveMax
	}
	if a.Broker.Limit() == 0 || bytes <= int64(freeBytes.Get()) {
		return nil
	}
	if err := a.check(bytes); err != nil {
		return err
	}
	return a.grow(responseCopies*bytes, responseCopies*bytes)
}

// check rejects a response that can never fit.
func (a *Allowance) check(bytes int64) error {
	if bytes <= a.Most() {
		return nil
	}
	return status.Errorf(codes.ResourceExhausted,
		"pontoon: the response exceeds the %d MiB that this node's --memory-limit allows for a transaction: "+
			"set a limit on its reads, delete fewer keys at a time with prev_kv, or raise the limit", a.Most()>>20)
}

// grow extends the grant to total bytes. If that fails, it sets Short to need, the current request's share.
func (a *Allowance) grow(total, need int64) error {
	more := total - a.Grant.Bytes()
	if more <= 0 {
		return nil
	}
	if a.Grant.Bytes() == 0 {
		a.Grant = a.Broker.Hold(a.Class, budget.Flow{}, 0)
	}
	if a.Grant.More(more+int64(freeBytes.Get())) || a.Grant.More(more) {
		return nil
	}
	a.Short = need
	return rpctypes.ErrGRPCRequestTooManyRequests
}

package audit

import (
	"maps"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// An operator could hide a change by repeating a harmless one. So each has a budget for the size of its records, which
// makes it take more than a day to fill its series. A typical record has 250 bytes.
const (
	// budgetBytes is what an operator may record at once.
	budgetBytes = 4 << 20
	// byteTime is how long the budget takes to regain a byte.
	byteTime = time.Second / 256
	// resultBytes is charged for the parts of a record that are not known before the call.
	resultBytes = 64
)

// ErrTooManyChanges rejects a call that exceeds an operator's budget. It has had no effect, and may be repeated later.
var ErrTooManyChanges = status.Error(codes.ResourceExhausted,
	"pontoon: too many changes by this operator, whose records would displace older ones in the audit log: slow down, or use the root role")

// budgets has a token bucket for each operator that has made changes recently.
type budgets struct {
	mu       sync.Mutex
	refilled map[string]time.Time // guarded by mu: when a user's budget is full again
}

// take reports whether a user's budget has a number of bytes, and if so, deducts them.
func (b *budgets) take(user string, bytes int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(b.refilled, func(_ string, at time.Time) bool { return at.Before(now) })
	refilled, used := b.refilled[user]
	if !used {
		refilled = now
	}
	refilled = refilled.Add(time.Duration(bytes) * byteTime)
	if refilled.Sub(now) > budgetBytes*byteTime {
		return false
	}
	b.refilled[user] = refilled
	return true
}

// refund returns bytes that take has deducted.
func (b *budgets) refund(user string, bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if refilled, used := b.refilled[user]; used {
		b.refilled[user] = refilled.Add(-time.Duration(bytes) * byteTime)
	}
}

// Admit returns an error if a call is an operator's change that exceeds its budget. Such a call must not be executed. The
// budget is charged in advance, so that concurrent calls cannot overdraw it. The result is for Call.Charged.
func (l *Log) Admit(c Call) (charged int, _ error) {
	if !c.Operator || !isAdministrativeMethod(c.Method) || !l.Wants(&c) {
		return 0, nil
	}
	enc := l.encoders.Get().(*encoder)
	size := len(l.encode(enc, &c, codes.OK, "")) + resultBytes
	l.encoders.Put(enc)
	if !l.budgets.take(c.User, size) {
		return 0, ErrTooManyChanges
	}
	return size, nil
}

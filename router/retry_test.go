package router

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

// TestErrorsAndRetries has a row for each error that a range's node may answer with. It says when a request
// is sent again: a mutation, which must not be executed twice, and a read. "at once" is a retry without a
// pause. The last two columns are what a client gets if the request is not sent again.
func TestErrorsAndRetries(t *testing.T) {
	const self, other = 1, 2
	errDisk := errors.New("disk")
	moved := []*ids.Descriptor{{
		ID: ids.FirstUserRange, Generation: 9, Span: ids.UserSpace,
		Replicas: []ids.ReplicaDesc{{Node: 3, Replica: 4}},
	}}
	timeout, compacted := rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCCompacted
	for _, tc := range []struct {
		err            error
		asked          ids.NodeID
		mutation, read string
		leader         ids.NodeID // afterwards, in the cache; 0: unknown
		failed, unread error
	}{
		{&ids.NotLeaderError{Leader: 3}, other, "at once", "at once", 3, nil, nil},
		{&ids.NotLeaderError{}, other, "again", "again", 0, nil, nil},
		{&ids.NotLeaderError{Leader: other}, other, "again", "again", 0, nil, nil},
		{&ids.WrongRangeError{Descriptors: moved}, other, "at once", "at once", other, nil, nil},
		{&ids.WrongRangeError{}, other, "again", "again", 0, nil, nil},
		{&ids.NotAppendedError{}, other, "again", "again", other, nil, nil},
		{&ids.UnavailableError{}, other, "again", "again", other, nil, nil},
		{ErrNoRoute, 0, "again", "again", other, nil, nil},
		{errNoLeader, other, "again", "again", 0, nil, nil},
		{errNotSent, other, "again", "again", 0, nil, nil},
		// From here on, the request may have had its effect.
		{errLost, other, "no", "again", 0, rpctypes.ErrGRPCTimeoutDueToConnectionLost, nil},
		{&ids.AmbiguousError{}, other, "no", "again", 0, rpctypes.ErrGRPCTimeoutDueToLeaderFail, nil},
		{&ids.AmbiguousError{}, self, "no", "again", other, rpctypes.ErrGRPCTimeoutDueToLeaderFail, nil},
		{errExpired, other, "no", "again", 0, timeout, nil},
		{context.DeadlineExceeded, other, "no", "no", other, timeout, timeout},
		{compacted, other, "no", "no", other, compacted, compacted},
		{errDisk, self, "no", "no", other, errDisk, errDisk},
	} {
		t.Run(fmt.Sprintf("%T from %v", tc.err, tc.asked), func(t *testing.T) {
			when := func(policy func(*target, error) (again, now bool)) (string, ids.NodeID) {
				c := (&fakeNode{}).client(t)
				r := c.cache.lookup(ids.UserKey([]byte("k")))
				r.leader.Store(other)
				again, now := policy(&target{client: c, route: r, node: tc.asked}, tc.err)
				leader := ids.NodeID(r.leader.Load())
				switch {
				case !again:
					return "no", leader
				case now:
					return "at once", leader
				}
				return "again", leader
			}
			mutation, _ := when((*target).ifNotSent)
			read, leader := when((*target).idempotent)
			if mutation != tc.mutation || read != tc.read || leader != tc.leader {
				t.Errorf("%v: mutation %q, read %q, leader %v", tc.err, mutation, read, leader)
			}
			err := writeError(t.Context(), tc.err, tc.asked == other)
			if mutation == "no" && !sameStatus(err, tc.failed) {
				t.Errorf("%v: the client of a mutation gets %v", tc.err, err)
			}
			if err = ReadError(t.Context(), tc.err); read == "no" && !sameStatus(err, tc.unread) {
				t.Errorf("%v: the client of a read gets %v", tc.err, err)
			}
		})
	}
}

func TestRetry(t *testing.T) {
	errAgain, errNever := errors.New("again"), errors.New("never")
	policy := func(err error) (again, now bool) { return err == errAgain, false }
	for _, tc := range []struct {
		name     string
		answers  []error // of the attempts; the last one repeats
		want     error
		attempts int // 0: many
	}{
		{"success", []error{nil}, nil, 1},
		{"success after a while", []error{errAgain, errAgain, nil}, nil, 3},
		{"an error that ends it", []error{errAgain, errNever}, errNever, 2},
		{"a final error", []error{errAgain, Final(errAgain)}, errAgain, 2},
		{"until the context ends", []error{errAgain}, errAgain, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				attempts := 0
				err := Retry(ctx, policy, func(attempt int) error {
					if attempt != attempts {
						t.Errorf("attempt %d is called %d", attempts, attempt)
					}
					attempts++
					return tc.answers[min(attempt, len(tc.answers)-1)]
				})
				if err != tc.want || tc.attempts > 0 && attempts != tc.attempts || tc.attempts == 0 &&
					attempts < 10 {
					t.Errorf("%v after %d attempts, want %v after %d", err, attempts, tc.want, tc.attempts)
				}
			})
		})
	}
}

// sameStatus reports whether two errors have the same text for a client.
func sameStatus(a, b error) bool { return status.Convert(a).Message() == status.Convert(b).Message() }

// TestExpiredElsewhere: if a request times out on another node, the client here gets a timeout, not an
// unknown error.
func TestExpiredElsewhere(t *testing.T) {
	err := wire.ErrorFromProto(wire.ErrorToProto(fmt.Errorf("settling: %w", errExpired)))
	if got := ReadError(t.Context(), err); !errors.Is(got, rpctypes.ErrGRPCTimeout) {
		t.Errorf("a client gets %v", got)
	}
	if IsContext(errExpired) {
		t.Error("here it is not the context's: who waits may still try again")
	}
}

// TestLostRenewal: a lease could not be renewed in time because the node with its record died. The client
// gets a timeout as well.
func TestLostRenewal(t *testing.T) {
	lost := stepError(t.Context(), context.DeadlineExceeded,
		errors.New("connection lost before the response arrived"))
	if got := ReadError(t.Context(), lost); !errors.Is(got, rpctypes.ErrGRPCTimeout) {
		t.Errorf("a client gets %v", got)
	}
}

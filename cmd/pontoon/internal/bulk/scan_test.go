package bulk

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func scanKeys(t *testing.T, s *store, revision int64) (keys []string, err error) {
	err = Scan{Span: Prefix(nil), Revision: revision}.Each(t.Context(), s, func(kv *mvccpb.KeyValue) error {
		keys = append(keys, string(kv.Key))
		return nil
	})
	return keys, err
}

func TestScanReopensAfterLastKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storeOf(numbered(500, "v"))
		script := []error{nil, nil, rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCRequestTooManyRequests, nil,
			rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCNoLeader,
			rpctypes.ErrNoLeader, context.DeadlineExceeded} // the last two are those of a login
		calls := 0
		s.streamFail = func() error {
			calls++
			return script[(calls-1)%len(script)]
		}
		if got, err := scanKeys(t, s, 5); err != nil || !slices.Equal(got, slices.Sorted(maps.Keys(s.keys))) {
			t.Errorf("read %d of %d keys: %v", len(got), len(s.keys), err)
		}
	})
}

// TestScanAndCompaction: a scan of one revision must not continue at another. A scan of the live keys may.
func TestScanAndCompaction(t *testing.T) {
	for revision, want := range map[int64]error{0: nil, 5: rpctypes.ErrGRPCCompacted} {
		synctest.Test(t, func(t *testing.T) {
			s := storeOf(numbered(100, "v"))
			s.streamFail = func() error {
				if s.streamedKeys > 0 && s.streams <= 2 {
					return rpctypes.ErrGRPCCompacted
				}
				return nil
			}
			if got, err := scanKeys(t, s, revision); !errors.Is(err, want) || (len(got) == 100) != (want == nil) {
				t.Errorf("revision %d: %d keys, %v", revision, len(got), err)
			}
		})
	}
}

func TestSparseSourceSkipsAhead(t *testing.T) {
	large := strings.Repeat("v", skipBytesMax/100)
	s := storeOf(numbered(3000, large))
	c := plan(t, s, map[string]string{"0500": large, "0510": "new", "2000": large, "2000x": "new"}, IgnoreExtra)
	if want := (Counts{Same: 2, Replace: 1, Create: 1}); c.Counts != want {
		t.Errorf("got %+v, want %+v", c.Counts, want)
	}
	if s.streams != 2 || s.streamedKeys > 200 {
		t.Errorf("%d streams have read %d keys", s.streams, s.streamedKeys)
	}
}

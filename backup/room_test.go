package backup

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// longOutage is a cluster whose ranges are unavailable until a time. If it compacts, it has by then removed all history that
// is not held.
type longOutage struct {
	Cluster
	until    time.Time
	compacts bool
	held     atomic.Bool
}

func (o *longOutage) PutHold(context.Context, uint64, time.Duration, string) (ids.Revision, error) {
	o.held.Store(true)
	return 1, nil
}

func (o *longOutage) EndHold(context.Context, uint64) error {
	o.held.Store(false)
	return nil
}

func (o *longOutage) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64, fn func(*kvevent.Event) bool,
) error {
	switch {
	case time.Now().Before(o.until):
		return &ids.UnavailableError{Range: d.ID}
	case o.compacts && !o.held.Load():
		return &kvevent.CompactedError{Range: d.ID, Floor: to + 1}
	}
	return o.Cluster.History(ctx, d, span, floor, to, index, fn)
}

// A reader waits for a range for a minute, while a node writes a MiB per second.
func TestHoldEndsWithoutRoom(t *testing.T) {
	for _, c := range []struct {
		name                string
		room                int64
		compacts, overtaken bool
	}{
		{name: "enough room", room: 1 << 30, compacts: true},
		{name: "little room", room: 40 << 20, compacts: true, overtaken: true},
		{name: "little room, but no compaction", room: 40 << 20},
		{name: "full all along", room: 0, compacts: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := tenants(t, "b/", ids.UserSpace)
				healthy := s.cfg.Cluster
				beginOutage := func() {
					began := time.Now()
					s.cfg.Cluster = &longOutage{Cluster: healthy, until: began.Add(time.Minute), compacts: c.compacts}
					s.cfg.Rooms = func(context.Context) Rooms {
						written := int64(time.Since(began).Seconds()) << 20
						if c.room > 0 && written >= c.room {
							t.Error("the history is still held when the node becomes full")
						}
						return Rooms{1: {WrittenBytes: uint64(written), LeftBytes: max(c.room-written, 0)}}
					}
				}
				beginOutage()
				err := s.Snapshot(t.Context(), Options{}, func(*Snapshot) error { return nil })
				if c.overtaken && status.Code(err) != codes.Unavailable || !c.overtaken && err != nil {
					t.Errorf("the snapshot got %v", err)
				}
				beginOutage()
				_, err = s.Hash(t.Context(), 2)
				if c.overtaken && !errors.Is(err, rpctypes.ErrGRPCCompacted) || !c.overtaken && err != nil {
					t.Errorf("the hash got %v", err)
				}
			})
		})
	}
}

package job

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

type nodeValues map[string][]byte

func (v nodeValues) GetNodeValue(name string) ([]byte, bool, error) {
	return v[name], v[name] != nil, nil
}

func (v nodeValues) SetNodeValue(name string, value []byte) error {
	v[name] = value
	return nil
}

func TestMomentsSurviveRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, current := nodeValues{}, ids.Revision(0)
		for _, writes := range []int{3, 2*recentMax + 5, 0, 1} {
			k := New(Config{Logger: zap.NewNop()})
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			wg.Go(func() { k.PersistMoments(ctx, disk) })
			for range writes {
				current++
				k.moments.look(time.Now(), current)
				time.Sleep(momentEvery)
			}
			time.Sleep(3 * momentEvery)
			stop()
			wg.Wait()
			if got := k.moments.after(0); len(got) != int(current) {
				t.Fatalf("%d of %d moments are known", len(got), current)
			}
		}
	})
}

func TestMomentIsSavedAtStop(t *testing.T) {
	disk, now := nodeValues{}, time.Now()
	stopped, stop := context.WithCancel(t.Context())
	stop()
	before, after := New(Config{Logger: zap.NewNop()}), New(Config{Logger: zap.NewNop()})
	before.moments.look(now, 7)
	before.PersistMoments(stopped, disk)
	after.PersistMoments(stopped, disk)
	if got := after.MomentAt(now); got.Revision != 7 {
		t.Errorf("after a restart, the moment is %v", got)
	}
}

func TestMomentAtIsNeverLater(t *testing.T) {
	k := New(Config{Logger: zap.NewNop()})
	// The clock is set back before the last revision.
	for i, second := range []int64{100, 200, 300, 150} {
		k.moments.look(time.Unix(second, 0), ids.Revision(i+1))
	}
	for second, want := range map[int64]ids.Revision{99: 0, 100: 1, 199: 1, 200: 2, 299: 2, 400: 4} {
		if got := k.MomentAt(time.Unix(second, 0)); got.Revision != want {
			t.Errorf("at second %d: revision %d, want %d", second, got.Revision, want)
		}
	}
}

// TestOldMomentsAreThinned covers backups that are more than a day apart.
func TestOldMomentsAreThinned(t *testing.T) {
	var m moments
	began := time.Now()
	for i := range 3 * momentsMax {
		m.look(began.Add(time.Duration(i)*momentEvery), ids.Revision(i+1))
	}
	var revisions []ids.Revision
	for _, at := range m.after(0) {
		revisions = append(revisions, at.Revision)
	}
	if len(revisions) > momentsMax || revisions[0] != 1 || !slices.IsSorted(revisions) {
		t.Errorf("%d moments from revision %d", len(revisions), revisions[0])
	}
}

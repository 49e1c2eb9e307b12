package registry

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func desc(id ids.RangeID, from, to string) *ids.Descriptor {
	return &ids.Descriptor{ID: id, Span: ids.UserSpan([]byte(from), []byte(to))}
}

// twoRanges returns a registry with the replicas "left" of range 3 and "right" of range 4.
func twoRanges(t *testing.T) *Registry[string] {
	g := New[string]()
	if err := errors.Join(g.Add(desc(3, "a", "m"), "left", func() {}), g.Add(desc(4, "m", "z"), "right", func() {})); err != nil {
		t.Fatal(err)
	}
	return g
}

func TestOneReplicaPerRange(t *testing.T) {
	g := twoRanges(t)
	unexpected := func() { t.Error("notified of a change that was rejected") }
	if g.Add(desc(3, "a", "m"), "second", unexpected) == nil {
		t.Error("added a second replica")
	}
	g.Remove(3, "second", unexpected)
	if g.BeginRemoval(3, "second", unexpected) || g.Get(3) != "left" {
		t.Errorf("another replica of the range has displaced the open one: %q", g.Get(3))
	}
	notified := false
	g.Remove(3, "left", func() { notified = true })
	if around := g.Around(ids.UserSpace); !notified || !slices.Equal(around, []string{"right"}) || !slices.Equal(g.All(), around) {
		t.Errorf("notified: %v; by key %v, by ID %v", notified, around, g.All())
	}
}

func TestRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := twoRanges(t)
		if !g.BeginRemoval(3, "left", nil) || g.BeginRemoval(3, "left", nil) {
			t.Fatal("expected exactly one caller to get the removal")
		}
		g.CancelRemoval(3)
		if !g.BeginRemoval(4, "right", nil) {
			t.Fatal("the removals of two ranges exclude each other")
		}
		var others []string
		g.BeginRemoval(3, "left", func() {
			time.Sleep(time.Second)
			others = g.Remove(3, "left", func() {})
		})
		if err := g.AwaitRemoval(3); err != nil || g.Get(3) != "" {
			t.Errorf("stopped waiting with %q still open: %v", g.Get(3), err)
		}
		if g.Wait(); !slices.Equal(others, []string{"right"}) {
			t.Errorf("other removals: %v", others)
		}
	})
}

func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := twoRanges(t)
		var ran atomic.Int32
		unexpected := func() { t.Error("ran after Close") }
		g.After(time.Second, func() { ran.Add(1) })
		g.After(3*time.Second, unexpected)
		g.Go(func() { time.Sleep(time.Minute); ran.Add(1) })
		time.Sleep(2 * time.Second)
		if replicas := g.Close(); len(replicas) != 2 || ran.Load() != 2 || g.Get(3) != "" || len(g.Close()) != 0 {
			t.Errorf("closed with replicas %v, after %d of 2 functions", replicas, ran.Load())
		}
		g.After(0, unexpected)
		if g.Go(unexpected) || !errors.Is(g.Add(desc(5, "z", "zz"), "late", unexpected), ErrClosed) ||
			!errors.Is(g.AwaitRemoval(3), ErrClosed) {
			t.Error("accepted work after Close")
		}
		time.Sleep(time.Second)
	})
}

package budget

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// recorder makes buffers, and records their evictions.
type recorder struct {
	*Buffers
	evicted []string
}

func (q *recorder) add(name, user string, bytes int64) {
	var b *Buffer
	b = q.NewBuffer(Party{User: user}, func() {
		q.evicted = append(q.evicted, name)
		b.Count(-bytes)
	})
	b.Count(bytes)
	q.reclaim()
}

func TestBuffersEvict(t *testing.T) {
	for name, c := range map[string]struct {
		fill func(q *recorder)
		want string
	}{
		"nothing while there is room": {func(q *recorder) {
			q.add("stalled", "", 400)
			time.Sleep(time.Hour)
			q.add("live", "", 100)
		}, "[]"},
		"nothing that is being drained, below the high mark": {func(q *recorder) { q.add("live", "", 600) }, "[]"},
		"the largest, and no more": {func(q *recorder) {
			q.add("small", "", 100)
			q.add("large", "", 400)
			q.add("medium", "", 200)
		}, "[large]"},
		"a stalled one before a larger one": {func(q *recorder) {
			q.add("stalled", "", 200)
			time.Sleep(stalledAfter)
			q.add("live", "", 450)
		}, "[stalled]"},
		"the user with many streams": {func(q *recorder) {
			for i := range int64(5) {
				q.add(fmt.Sprint("a", i), "a", 80+i)
			}
			q.add("b", "b", 200)
		}, "[a4 a3]"},
		"a stalled one for a request that waits": {func(q *recorder) {
			q.add("stalled", "", 300)
			time.Sleep(stalledAfter)
			q.broker.used[Lists].waiting.Add(1)
			q.add("live", "", 150)
		}, "[stalled]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			q := &recorder{Buffers: NewBuffers(New(1<<20), 800)}
			if c.fill(q); fmt.Sprint(q.evicted) != c.want {
				t.Errorf("%s: evicted %v, want %s", name, q.evicted, c.want)
			}
		})
	}
}

// TestBuffersLimit: the lower of the two limits applies. It shrinks while other requests hold the memory, but not to 0.
func TestBuffersLimit(t *testing.T) {
	b := New(16_000)
	p := NewBuffers(b, 0)
	p.Count(1000)
	got := []int64{NewBuffers(b, 800).Limit(), p.Limit()}
	for range 2 {
		b.Count(Writes, 11_000)
		got = append(got, p.Limit())
	}
	if want := "[800 4000 2000 500]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

// TestBuffersGiveWayToResponses: large responses shrink the limit, down to its floor.
func TestBuffersGiveWayToResponses(t *testing.T) {
	b := New(160 << 20)
	p := NewBuffers(b, 0)
	got := []int64{p.Limit() >> 20}
	for _, bytes := range []int64{30 << 20, 20 << 20, 100 << 20} {
		if !b.NewResponse(Party{User: fmt.Sprint(bytes)}, &Handoff{}, false).Add(Footprint{Private: bytes}) {
			t.Fatalf("no memory for %d bytes", bytes)
		}
		got = append(got, p.Limit()>>20)
	}
	if want := "[40 40 30 5]"; fmt.Sprint(got) != want {
		t.Errorf("got %v MiB, want %s", got, want)
	}
}

// TestBuffersRun: an addition above the high mark starts an eviction at once.
func TestBuffersRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		p := NewBuffers(nil, 800)
		go p.Run(ctx)
		var b *Buffer
		b = p.NewBuffer(Party{}, func() { b.Count(-700) })
		b.Count(700)
		if synctest.Wait(); p.Used() != 0 {
			t.Errorf("%d bytes are in use", p.Used())
		}
	})
}

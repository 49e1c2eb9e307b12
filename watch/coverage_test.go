package watch

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// These tests check that a resolved revision is used only for the keys that it was claimed for.

func rangeAt(gen ids.Generation, start, end string) *ids.Descriptor {
	return &ids.Descriptor{ID: 3, Generation: gen, Span: ids.UserSpan([]byte(start), []byte(end))}
}

// halves returns a fan-in, which does not run, whose inputs for [a,m) and [m,z) have the given descriptors.
func halves(t *testing.T, src Source, left, right *ids.Descriptor) *fanIn {
	h, err := New(complete(Config{}), src)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = h.Close() })
	descs := []*ids.Descriptor{rangeAt(1, "a", "m"), rangeAt(1, "m", "z")}
	m := newFanIn(h, runOf(descs), descs, start{})
	for i, d := range []*ids.Descriptor{left, right} {
		m.mu.inputs[i].desc, m.mu.inputs[i].feed = d, &feed{}
	}
	return m
}

// generationThree is a source whose range is at generation 3, and is resolved up to revision 9.
type generationThree struct{ Source }

func (generationThree) Floor() ids.Revision { return 0 }

func (generationThree) Resolve(descs []*ids.Descriptor, done func(Claim)) {
	for _, d := range descs {
		if d.Generation == 3 {
			done(Claim{Range: d.ID, Revision: 9})
		} else {
			done(Claim{Range: d.ID, Err: &ids.WrongRangeError{Range: d.ID}})
		}
	}
}

// TestClaimOfOtherGeneration: a merged range has split again, and only the left input knows.
func TestClaimOfOtherGeneration(t *testing.T) {
	m := halves(t, generationThree{}, rangeAt(3, "a", "m"), rangeAt(2, "a", "z"))
	left, right := m.mu.inputs[0], m.mu.inputs[1]
	m.ask(asking{ranges: []request{{input: left}, {input: right}}})
	m.step()
	if left.vp != 9 || right.vp != 0 {
		t.Errorf("the inputs are resolved up to %d and %d, want 9 and 0", left.vp, right.vp)
	}
}

func TestNodeClaimOfPartOfRange(t *testing.T) {
	merged := rangeAt(2, "a", "z")
	left := halves(t, generationThree{}, merged, merged).mu.inputs[0]
	left.attachLocked(&leaderNode{v: 9}, nodeclaim.Range{ID: merged.ID, Span: left.span, State: nodeclaim.Covered})
	if left.vp != 0 {
		t.Errorf("a claim for [a,m) resolved the range [a,z) up to %d", left.vp)
	}
}

func TestWatchersMoveToNewestGeneration(t *testing.T) {
	m := halves(t, generationThree{}, rangeAt(1, "a", "zz"), rangeAt(3, "a", "zz"))
	if descs := m.rangesLocked(&watcher{Key: m.key.start, End: m.key.end}); len(descs) != 1 || descs[0].Generation != 3 {
		t.Errorf("the watcher moves to %v, want generation 3", descs)
	}
}

// staleRoutes is a source that locates a stale descriptor, if it has one, until a leader has rejected it.
type staleRoutes struct {
	*fakeCluster
	stale *ids.Descriptor
}

func (s *staleRoutes) Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	s.mu.Lock()
	stale := s.stale
	s.mu.Unlock()
	if stale != nil {
		return []*ids.Descriptor{stale}, nil
	}
	return s.fakeCluster.Locate(ctx, span)
}

func (s *staleRoutes) Resolve(descs []*ids.Descriptor, done func(Claim)) {
	s.mu.Lock()
	if descs[0] == s.stale {
		s.stale = nil
	}
	s.mu.Unlock()
	s.fakeCluster.Resolve(descs, done)
}

// TestInputNeverGoesBack: after evicting a route, a node can learn the range from a replica that has missed its split.
func TestInputNeverGoesBack(t *testing.T) {
	src := &staleRoutes{}
	withSource(t, Config{}, func(c *fakeCluster) Source { src.fakeCluster = c; return src }, func(s *service) {
		src.stale = s.c.ranges[0].desc
		s.c.split("m")
		time.Sleep(time.Second)
		right := s.c.ranges[1].desc
		l := &input{m: &fanIn{h: s.hub}, desc: right, span: right.Span}
		if descs, err := l.successors(context.Background(), l.span); err == nil {
			t.Errorf("%v succeeds %v", descs, right)
		}
		if descs, err := l.successors(context.Background(), l.span); err != nil || descs[0] != right {
			t.Errorf("the retry found %v, %v, want %v", descs, err, right)
		}
	})
}

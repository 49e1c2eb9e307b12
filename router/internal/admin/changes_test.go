package admin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
)

// lateDirectory has generation 2 of its range from a point in time on.
type lateDirectory struct {
	rangeclient.Directory
	from time.Time
}

func (l lateDirectory) Descriptors(context.Context) ([]*ids.Descriptor, error) {
	d := &ids.Descriptor{ID: ids.FirstUserRange, Generation: 2}
	if time.Now().Before(l.from) {
		d.Generation = 1
	}
	return descs{d}, nil
}

// TestWaitKnown: a split is answered when the directory has the new range.
func TestWaitKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		s := New(Deps{Directory: lateDirectory{from: begun.Add(50 * time.Millisecond)}})
		s.waitKnown(t.Context(), descs{{ID: ids.FirstUserRange, Generation: 2}})
		if took := time.Since(begun); took < 40*time.Millisecond || took >= knownWithin {
			t.Errorf("waited %v for something that came after 50 ms", took)
		}
	})
}

package prevkv

import (
	"testing"

	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// TestPageServesOnlyItsDeletions: a revision may also put a key that it deletes, and a later one may delete it again.
func TestPageServesOnlyItsDeletions(t *testing.T) {
	key := []byte("k")
	p := &page{rev: 5, events: map[string]*mvccpb.Event{"k": {}}}
	if p.event(&event.Event{Key: key, Rev: 5, Tombstone: true}) == nil {
		t.Error("the page does not serve its deletion")
	}
	if p.event(&event.Event{Key: key, Rev: 5}) != nil || p.event(&event.Event{Key: key, Rev: 6, Tombstone: true}) != nil {
		t.Error("the page serves another event")
	}
}

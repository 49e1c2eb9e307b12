package rangegroup

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestScanPrevious: a replica serves only the part of a deletion that it has applied, and nothing that may be collected.
func TestScanPrevious(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5},
		map[string]storage.Version{"a": live(5, 0, "1"), "b": live(5, 1, "2"), "c": live(5, 2, "3")})
	w.entry(logentry.Header{Kind: logentry.Writes, First: 6, Last: 6},
		map[string]storage.Version{"a": {Mod: 6, Tombstone: true}, "b": {Mod: 6, Op: 1, Tombstone: true}})
	keys := [][]byte{ids.UserKey([]byte("a")), ids.UserKey([]byte("b")), ids.UserKey([]byte("c"))}
	scan := func(keys [][]byte) (values string, err error) {
		err = w.h.ScanPrevious(t.Context(), 3, keys, 6, func(ev *Event) bool { values += string(ev.Value); return true })
		return values, err
	}
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 5}, nil)
	if got, err := scan(keys); got != "12" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	if got, err := scan(keys[2:]); !errors.As(err, new(*ids.UnavailableError)) {
		t.Errorf("for a key whose deletion is not applied, got %q, %v", got, err)
	}
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 6}, nil)
	if got, err := scan(keys); !errors.As(err, new(*CompactedError)) {
		t.Errorf("at the floor, got %q, %v", got, err)
	}
}

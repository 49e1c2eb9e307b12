package bootstrap

import (
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestListAcrossReleases upgrades the values of 0.5.0, removes nodes, and salvages.
func TestListAcrossReleases(t *testing.T) {
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	e, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
	must(err)
	defer e.Close()
	load := func(removed, declared []ids.NodeID) (Identity, *memberlist.List) {
		t.Helper()
		id, _, err := LoadIdentity(e)
		l, listErr := id.LoadList(e)
		must(err, listErr)
		if !slices.Equal(l.Removed(), removed) || !slices.Equal(l.Declared, declared) || !slices.Equal(l.Voters, []ids.NodeID{2}) {
			t.Fatalf("got %+v, want %v removed and %v declared", l, removed, declared)
		}
		return id, l
	}
	must(e.SetNodeValue("excluded", []byte(`[4,5]`)), e.SetNodeValue("recovery", []byte(`{"ballot":1,"lost":[6]}`)),
		e.SetNodeValue("identity", []byte(`{"node":1,"members":[{"ID":1},{"ID":4},{"ID":7}],"placement":[2],"rebuilds":1,"former":[4,7],
			"peers":[{"ID":1,"DiskID":11},{"ID":2,"PeerURLs":["http://n2"],"DiskID":12},{"ID":3},{"ID":6}]}`)))
	id, l := load([]ids.NodeID{4, 5, 7}, []ids.NodeID{6})
	must(id.SaveList(e, l.Without([]ids.NodeID{3}, nil)))
	id, l = load([]ids.NodeID{3, 4, 5, 7}, []ids.NodeID{6})
	if n := l.Node(2); l.Lineage != 1 || n.DiskID != 12 || !slices.Equal(n.PeerURLs, []string{"http://n2"}) {
		t.Errorf("got %+v", l)
	}

	must(id.SaveList(e, l.Without([]ids.NodeID{1}, nil)))
	if id, _ = load([]ids.NodeID{1, 3, 4, 5, 7}, []ids.NodeID{6}); !id.Removed {
		t.Error("the node's own removal is not stored")
	}
	must(id.ResetList(e, 2))
	if id, _ = load(nil, nil); id.Removed {
		t.Error("salvage cannot start the node")
	}
}

package adoptions

import (
	"context"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// failingPeers is a transport whose calls all fail.
type failingPeers struct{ transport.Transport }

func (failingPeers) Go(_ context.Context, _ ids.NodeID, _ transport.Method, _ []byte, done func([]byte, error)) {
	done(nil, transport.ErrNotSent)
}

func TestFenceWaitsOnlyForStartedMembers(t *testing.T) {
	f := &Fences{self: 1, net: failingPeers{}}
	nodes := []catalog.Node{{ID: 2}, {ID: 3, DiskID: 3, State: pontoonpb.NodeState_NODE_GONE}}
	if err := f.Confirm(t.Context(), nodes); err != nil {
		t.Errorf("node 2 gets the member list when it starts: %v", err)
	}
	nodes[0].DiskID = 2
	if err := f.Confirm(t.Context(), nodes); err == nil || !strings.Contains(err.Error(), "has not confirmed") {
		t.Errorf("node 2 may be serving, but the fence returns %v", err)
	}
}

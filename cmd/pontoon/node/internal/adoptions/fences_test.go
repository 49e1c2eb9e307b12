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
type failingPeers struct {
	transport.Transport
	alive bool
}

func (p failingPeers) Alive(ids.NodeID) bool { return p.alive }

func (failingPeers) Go(_ context.Context, _ ids.NodeID, _ transport.Method, _ []byte, done func([]byte, error)) {
	done(nil, transport.ErrNotSent)
}

func TestRemovedNodeConfirmsWhileItRuns(t *testing.T) {
	removed := []catalog.Node{{ID: 2, DiskID: 2, State: pontoonpb.NodeState_NODE_GONE}}
	for _, alive := range []bool{false, true} {
		f := &Fences{self: 1, net: failingPeers{alive: alive}}
		if err := f.Confirm(t.Context(), removed); (err != nil) != alive {
			t.Errorf("alive=%t: error %v", alive, err)
		}
	}
}

func TestUnstartedMemberMustExcludeToo(t *testing.T) {
	f := &Fences{self: 1, net: failingPeers{}}
	nodes := []catalog.Node{{ID: 2}, {ID: 3, State: pontoonpb.NodeState_NODE_GONE}}
	if err := f.Confirm(t.Context(), nodes); err != nil {
		t.Errorf("no removed node has ever run: %v", err)
	}
	nodes[1].DiskID = 3
	if err := f.Confirm(t.Context(), nodes); err == nil || !strings.Contains(err.Error(), "never started") {
		t.Errorf("node 2 would serve node 3, but the fence returns %v", err)
	}
}

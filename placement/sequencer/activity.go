package sequencer

import (
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// activity records the last revision that each node was allocated in an epoch. See nodeclaim.Activity.
type activity struct {
	barrier ids.Revision
	last    map[ids.NodeID]ids.Revision
}

// newActivity begins an epoch, which knows nothing of the revisions up to its start.
func newActivity(start ids.Revision) activity {
	return activity{barrier: start, last: map[ids.NodeID]ids.Revision{}}
}

// registered records that a range leader has registered at the given current revision. Earlier claims may cover a range
// that has changed nodes, so they must not be extended.
func (a *activity) registered(current ids.Revision) { a.barrier = current + 1 }

// allocated records that a request was given the revisions up to last.
func (a *activity) allocated(req *Request, last ids.Revision) {
	switch {
	case req.Wanted == 0:
	case req.Local:
		a.last[req.Session.Node] = last
	default:
		a.barrier = last
	}
}

func (a *activity) read(current ids.Revision) *nodeclaim.Activity {
	out := &nodeclaim.Activity{Current: current, Barrier: a.barrier, Last: map[ids.NodeID]ids.Revision{}}
	for node, last := range a.last {
		if last > a.barrier {
			out.Last[node] = last
		}
	}
	return out
}

package quota

import (
	"maps"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// connections counts the node's connections by user. It includes users without a quota, who may get one later.
type connections struct {
	sync.Mutex
	byUser map[string]int64
}

// AdmitConnection counts a user's connection until ReleaseConnection, unless it exceeds the user's quota.
func (t *Table) AdmitConnection(user string) error {
	if t == nil {
		return nil
	}
	c := &t.connections
	c.Lock()
	defer c.Unlock()
	if v := t.load(); v != nil {
		if e := v.users[user]; e != nil && e.Connections > 0 && c.byUser[user]+e.state.Load().GetConnectionsElsewhere() >= e.Connections {
			code := codes.ResourceExhausted
			if c.byUser[user] < e.Connections {
				code = codes.Unavailable // the others may have closed since their nodes reported, so clients must retry
			}
			return status.Errorf(code, "pontoon: user %q has reached its quota of %d connections: "+
				"close some, or raise it with pontoon quota set", user, e.Connections)
		}
	}
	if c.byUser == nil {
		c.byUser = map[string]int64{}
	}
	c.byUser[user]++
	return nil
}

// ReleaseConnection reverts AdmitConnection.
func (t *Table) ReleaseConnection(user string) {
	if t == nil {
		return
	}
	c := &t.connections
	c.Lock()
	defer c.Unlock()
	if c.byUser[user]--; c.byUser[user] == 0 {
		delete(c.byUser, user)
	}
}

// Connections returns the number of each user's connections to this node.
func (t *Table) Connections() map[string]int64 {
	if t == nil {
		return nil
	}
	t.connections.Lock()
	defer t.connections.Unlock()
	return maps.Clone(t.connections.byUser)
}

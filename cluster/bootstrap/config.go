package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// RequestTimeout limits one request to another node.
	RequestTimeout = 2 * time.Second
	// LogInterval is the time between two warnings of a node that waits for the cluster.
	LogInterval = 10 * time.Second
)

// ErrRejoin means that the node can enter its cluster only as a new member. Package node exports it as ErrAnew.
var ErrRejoin = errors.New("this node is no longer a member of the cluster: it must join as a new node")

// Config has the flags of a node's first start, after DNS discovery, and the means to reach other nodes.
type Config struct {
	Name     string
	DataDir  string
	PeerURLs []string // as advertised
	// InitialCluster has names and peer URLs, but no IDs. ListedName is this node's name in it, which differs
	// from Name after DNS discovery.
	InitialCluster []Member
	ListedName     string
	Token          string
	Splits         [][]byte
	Replicas       int
	Join           []string
	DiscoverySRV   string
	// Auth is set if a new cluster must start with auth enabled.
	Auth bool
	// SameForAll is set if the flags say both how to create the cluster and how to join it.
	SameForAll bool
	// Expect is how many nodes must respond at the addresses in Join before a bootstrap. 0 means one at each address.
	Expect int
	// Published returns the peer addresses of the members that an earlier cluster has recorded in Kubernetes, if any.
	// PublishedAs is the value of --publish-members.
	Published   func(context.Context) ([]string, error)
	PublishedAs string

	Dialer Dialer
	Logger *zap.Logger
}

// Permanent reports whether a rejection lasts until an operator acts. After other errors, a retry may succeed.
func Permanent(err error) bool { return status.Code(err) == codes.FailedPrecondition }

// Rejected returns the operator's error for a rejection by the cluster.
func Rejected(reason error) error {
	return fmt.Errorf("the cluster rejected this node: %s", rejection.Text(reason))
}

// AlreadyBootstrapped returns the error, in etcd's words, for a member that had another disk before. A member named
// in the rejection takes precedence over self: after `member add`, the flags yield another ID than the member's.
func (c *Config) AlreadyBootstrapped(self Identity, rejected error) error {
	id, name := self.Node, self.Name
	if r := rejection.Of(rejected); r.GetMember() != 0 {
		id, name = ids.NodeID(r.GetMember()), r.GetMemberName()
	}
	err := flagerr.Invalid("data-dir", "%s is empty, but member %s %s has already been bootstrapped with another disk",
		c.DataDir, id, name)
	if c.SameForAll {
		return err.Fix("restore its data directory; or run `pontoon node decommission %s --lost`, and this node joins as a new one", id)
	}
	return err.Fix("restore its data directory; or remove the member with `etcdctl member remove %s`, add it again, "+
		"and start it with --initial-cluster-state=existing", id)
}

// ImportMismatch returns the error for a first start with other flags than the import had.
func (c *Config) ImportMismatch() error {
	return flagerr.Invalid("initial-cluster", "%s has an import for another cluster", c.DataDir).
		Fix("start with the same --name, --initial-cluster, --initial-cluster-token, --initial-splits " +
			"and --replicas as `pontoon import`, or remove the directory and import again")
}

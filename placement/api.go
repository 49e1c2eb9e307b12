package placement

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// NodeInfo is a node as the catalog knows it.
type NodeInfo = catalog.Node

// Bootstrap is the initial state of a new cluster. Every node computes the same.
type Bootstrap = catalog.Bootstrap

// Proof is how a sequencer proves that it is the only one.
type Proof uint8

// The proofs. ProofLease trusts the clocks' rates to 5 %. ProofQuorum trusts no clock, and costs a round trip
// of the placement group for each batch of answers. In the layouts of TestRoundTrips, ProofLease saves that round trip
// for a get at the sequencer's node, and with five voters for writes too.
const (
	ProofLease Proof = iota
	ProofQuorum
)

// Config configures a Service.
type Config struct {
	Node ids.NodeID
	// Engine is the placement group's own small engine, prepared by InitEngine.
	Engine *storage.Engine
	Clock  clock.Clock
	Wall   *walltime.Clock // for pins and events; nil: the machine's clock
	// LeaseDuration is D (default 1 s, the election timeout). A new sequencer waits that long for a silent
	// predecessor.
	LeaseDuration time.Duration
	Proof         Proof
	Transport     transport.Transport
	// OnMembership is called when Service.StaleMembership may have changed. It must not block.
	OnMembership func()
	// Unforgotten passes an outcome to the recovery of transactions. It must not block.
	Unforgotten func(decider.Unforgotten)
	// Control configures the planning of this replica while it leads. New sets the fields that are also here.
	Control    control.Config
	Logger     *zap.Logger
	Registerer prometheus.Registerer
}

// ClientConfig configures a Client.
type ClientConfig struct {
	Node ids.NodeID
	// Incarnation distinguishes this process from earlier ones of the node. It rises with each start.
	Incarnation uint64
	// Nodes are the nodes that have, or may have, a replica of the placement group.
	Nodes []ids.NodeID
	// Local is this node's own placement replica, or nil.
	Local *Service
	Wall  *walltime.Clock // as in Config
	// LeaseDuration is D, as in Config. An exchange without an answer for 2·D ends its session. A Join that
	// finds no sequencer for 5·D fails.
	LeaseDuration time.Duration
	Transport     transport.Transport
	Logger        *zap.Logger
	Registerer    prometheus.Registerer
}

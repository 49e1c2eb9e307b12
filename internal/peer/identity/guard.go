package identity

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// ErrRolledBack ends a node whose data directory lacks writes that the member has made.
var ErrRolledBack = errors.New("the data directory is an old copy, or was replaced")

// Config configures a Guard. Its functions must not block.
type Config struct {
	Self   ids.NodeID
	DiskID uint64
	// Incarnation numbers this start, if the node counts its starts.
	Incarnation uint64
	// Engines are those of the data directory, always in the same order. The first stores the state.
	Engines []Engine
	// Cluster is the node's view of the membership. Without one, peers are those that the node talks to.
	Cluster *Cluster
	// MovedTo has the node's peer URLs if they are new, and no operator has admitted them.
	MovedTo []string
	// Timeout is how long a peer may take to respond.
	Timeout time.Duration
	// OnFatal is called when the node must exit. A refusal is durable by then, and its error ends with Remedy.
	OnFatal func(error)
	Remedy  string
	Logger  *zap.Logger
}

// Cluster is what a node knows of the members without asking another node.
type Cluster struct {
	// Members may include this node.
	Members func() []ids.NodeID
	// Voters are the members whose quorum decides on the membership.
	Voters  func() []ids.NodeID
	Removed func(ids.NodeID) bool
	// Lists reports whether a member is registered at one of these peer URLs.
	Lists func(id ids.NodeID, urls []string) bool
	Name  func(ids.NodeID) string
	List  MemberList

	// Separated reports whether the gate is closed to a peer, as it is to all removed ones. When such a peer makes
	// contact, Reject disconnects it and returns the reason. Rejected receives that reason on the other node.
	Separated func(ids.NodeID) bool
	Reject    func(ids.NodeID) error
	Rejected  func(by ids.NodeID, reason error)
}

// MemberList is the node's copy of the membership. Greetings spread it, because they also reach passive processes.
type MemberList interface {
	// Index is higher in a newer list.
	Index() uint64
	Encoded() []byte
	Offer(encoded []byte)
	// GaveUp reports whether the cluster continues without a member, and without the writes that only it has.
	GaveUp(ids.NodeID) bool
}

// Guard is the identity check of one process.
type Guard struct {
	cfg     Config
	process uint64
	net     Network
	loops   *tasks.Group

	// These are set before Start.
	onIncarnation []func(ids.NodeID, uint64)
	onDown        liveness.Subscribers

	active   atomic.Bool                         // written under mu
	excluded atomic.Pointer[map[ids.NodeID]bool] // see publishLocked
	settled  chan struct{}
	settle   func()        // closes settled once
	announce chan struct{} // wakes runAnnouncements
	store    chan struct{} // wakes runStore

	mu struct {
		sync.Mutex
		Disk
		peers     map[ids.NodeID]*peer
		voters    []ids.NodeID
		listIndex uint64 // the last one that was announced
		movedTo   []string
		confirmed bool
		refused   bool // this process must exit
		// The work of runStore.
		mayActivate, historyChanged, marksChanged bool
	}
}

// Open reads the state of a directory whose engines were just opened.
func Open(cfg Config) (*Guard, error) {
	g := &Guard{
		cfg: cfg, process: max(rand.Uint64(), 1),
		settled: make(chan struct{}), announce: make(chan struct{}, 1), store: make(chan struct{}, 1),
	}
	g.settle = sync.OnceFunc(func() { close(g.settled) })
	var err error
	if g.mu.Disk, err = Read(cfg.Engines...); err != nil {
		return nil, err
	}
	g.mu.peers, g.mu.movedTo = map[ids.NodeID]*peer{}, cfg.MovedTo
	for id := range g.mu.memory.Marks {
		g.peerLocked(ids.NodeID(id))
	}
	g.publishLocked()
	// The last start's end is saved at once, or the writes of passive starts would be credited to it.
	g.mu.historyChanged, g.mu.mayActivate = true, !g.mu.history.Enforcing && !g.mu.Refused()
	return g, g.saveHistory()
}

// Settled is closed when no reachable peer objects to this process. A node may then use the replicas that need no peer.
func (g *Guard) Settled() <-chan struct{} { return g.settled }

// RefusedBy returns the author of the directory's refusal, or 0 if none is in force.
func (g *Guard) RefusedBy() ids.NodeID {
	g.mu.Lock()
	defer g.mu.Unlock()
	return ids.NodeID(g.mu.history.RefusedBy)
}

// RejectedBy records that a peer does not take this node for a member. It will send no welcome.
func (g *Guard) RejectedBy(id ids.NodeID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.peerLocked(id).rejects = true
}

// Enforce makes this and all later processes act on the check.
func (g *Guard) Enforce() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.mu.history.Enforcing {
		g.cfg.Logger.Info("enabled the identity check: rolled-back and copied disks are refused from now on")
		g.mu.history.Enforcing, g.mu.historyChanged = true, true
		tasks.Signal(g.store)
	}
}

// Confirm records that a quorum has registered this process.
func (g *Guard) Confirm() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.confirmed = true
}

// Refuse ends the node on other evidence than a mark. Only peer by can withdraw the refusal; if that is this node
// itself, it is permanent.
func (g *Guard) Refuse(by ids.NodeID, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refuseLocked(by, reason)
}

func (g *Guard) refuseLocked(by ids.NodeID, reason string) {
	if !g.mu.Refused() {
		g.mu.history.Refusal = strings.ToValidUTF8(reason, "?")
		if by != g.cfg.Self || g.mu.history.Enforcing { // else this may be an original that a copy has displaced
			g.mu.history.RefusedBy = uint64(by)
		}
	}
	if !g.mu.refused {
		g.mu.refused, g.mu.historyChanged = true, true
		g.active.Store(false)
		tasks.Signal(g.store)
	}
}

// refuserTimeouts is how many times Config.Timeout a start waits for the peer that refused an earlier one.
// With a Cluster it keeps waiting, because that peer can be removed.
const refuserTimeouts = 10

// decideLocked activates or ends a passive process, once its peers have said enough.
func (g *Guard) decideLocked(started time.Time) {
	if g.active.Load() || g.mu.refused {
		return
	}
	if by := ids.NodeID(g.mu.history.RefusedBy); by != 0 {
		if (g.cfg.Cluster == nil || by == g.cfg.Self) && time.Since(started) > refuserTimeouts*g.cfg.Timeout {
			g.refuseLocked(by, g.mu.history.Refusal)
			return
		}
		if p := g.mu.peers[by]; p == nil || p.failed || !p.welcomes() {
			return
		}
	}
	welcomed, listed := false, false
	for _, p := range g.mu.peers {
		undecided := !p.tried || p.counts() && !p.welcomes()
		if undecided || p.conflict == SelfBehind || p.conflict == Forked && !g.mu.confirmed {
			return
		}
		welcomed, listed = welcomed || p.welcomes(), listed || p.welcomes() && p.said.GetListed()
	}
	if g.mu.movedTo != nil && !listed && !g.blockingVotersLocked((*peer).welcomes) {
		return
	}
	g.mu.movedTo = nil
	if !welcomed {
		g.settle()
		return
	}
	g.mu.mayActivate = true
	tasks.Signal(g.store)
}

// blockingVotersLocked reports whether every quorum includes a voter that agrees, other than this node. A sole voter
// needs nobody.
func (g *Guard) blockingVotersLocked(agrees func(*peer) bool) bool {
	count := 0
	for _, id := range g.mu.voters {
		if p := g.mu.peers[id]; p != nil && agrees(p) {
			count++
		}
	}
	return count > 0 && 2*count >= len(g.mu.voters) || slices.Equal(g.mu.voters, []ids.NodeID{g.cfg.Self})
}

// runStore does the guard's disk writes, so that a slow disk delays no peer's start.
func (g *Guard) runStore(ctx context.Context) {
	for failing := false; ctx.Err() == nil; {
		select {
		case <-g.store:
		case <-ctx.Done():
		}
		// The marks come first, so that a refused node keeps what it knows of the others.
		err := g.saveMarks()
		if err != nil && !failing {
			g.cfg.Logger.Warn("failed to store the progress of peers; a rollback of their disks may go unnoticed", zap.Error(err))
		}
		failing = err != nil
		if err := g.saveHistory(); err != nil {
			g.cfg.OnFatal(err)
			return
		}
	}
}

func (g *Guard) saveMarks() error {
	g.mu.Lock()
	if !g.mu.marksChanged {
		g.mu.Unlock()
		return nil
	}
	g.mu.marksChanged = false
	g.mu.memory.Version++
	data := encode(g.mu.memory)
	g.mu.Unlock()
	return g.cfg.Engines[0].Progress.SavePeers(data)
}

// saveHistory makes a change of the history durable, and then acts on it. It returns an error if the node must exit.
func (g *Guard) saveHistory() error {
	g.mu.Lock()
	refused := g.mu.refused
	activate := g.mu.mayActivate && !g.active.Load() && !refused
	if !activate && !g.mu.historyChanged {
		g.mu.Unlock()
		return nil
	}
	g.mu.historyChanged = false
	if activate {
		g.mu.history.RefusedBy, g.mu.history.Refusal = 0, ""
	}
	history := proto.CloneOf(g.mu.history)
	g.mu.Unlock()

	if activate {
		start := &pontoonpb.DiskMark{
			Disk: g.cfg.DiskID, Number: max(last(history.Starts).GetNumber()+1, g.cfg.Incarnation), Process: g.process,
		}
		history.Starts = append(history.Starts[max(len(history.Starts)+1-startsKept, 0):], start)
	}
	if err := g.cfg.Engines[0].SetNodeValue(historyName, encode(history)); err != nil {
		return err
	}
	if refused {
		return fmt.Errorf("%w: %s; %s", ErrRolledBack, history.Refusal, g.cfg.Remedy)
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if activate && !g.mu.refused {
		g.mu.history.Starts, g.mu.movedTo = history.Starts, nil
		g.active.Store(true)
		g.settle()
		for _, p := range g.mu.peers {
			g.greetSoonLocked(p)
		}
	}
	return nil
}

// markLocked returns the disk's durable mark, or nil if it has never been active.
func (g *Guard) markLocked() *pontoonpb.DiskMark {
	start := last(g.mu.history.Starts)
	if start.GetProcess() != g.process {
		return start
	}
	mark := &pontoonpb.DiskMark{Disk: start.Disk, Number: start.Number, Process: start.Process}
	for _, e := range g.cfg.Engines {
		mark.Positions = append(mark.Positions, e.Progress.Synced())
	}
	return mark
}

// historyLocked returns the disk's history up to now.
func (g *Guard) historyLocked() []*pontoonpb.DiskMark {
	history := slices.Clone(g.mu.history.Starts)
	if len(history) > 0 {
		history[len(history)-1] = g.markLocked()
	}
	return history
}

func (g *Guard) name(id ids.NodeID) string {
	if g.cfg.Cluster == nil {
		return fmt.Sprintf("node %d", id)
	}
	return g.cfg.Cluster.Name(id)
}

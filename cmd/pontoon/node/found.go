package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A node with an empty disk founds the cluster that its flags describe. Every other node of the list founds
// the same cluster. But an empty disk may also replace a lost one. In that case the other nodes have data,
// and this node has voted before. So the node asks the others first, in calls that every release answers:
//
//	identity drafted, transport started, Raft messages kept in the doorstep
//	    │
//	    ▼ each node of the list: which nodes are in your catalog?
//	 it refuses this node's disk ───────► the disk was lost: the node reports that and ends
//	 this node was removed, or is not in it ► with --join, the node joins (see anew.go), else it ends
//	 no node in it has registered ──────► it is new, too
//	 some have, this one has not ───────► there is data: register there, by a majority without this node
//	 no answer ─────────────────────────► wait, foundTimeout at most
//	    │
//	    ▼
//	first state and identity written, doorstep opened, groups started

const (
	// foundTimeout is how long a founding node waits for nodes that do not answer.
	foundTimeout = time.Minute
	// askTimeout bounds the wait for one answer, and askEvery is the time between two rounds. foundLogEvery
	// is the time between two log lines that name the silent nodes.
	askTimeout    = 2 * time.Second
	askEvery      = 100 * time.Millisecond
	foundLogEvery = 10 * time.Second
)

// asks reports whether there is another node to ask.
func (b *Bootstrap) asks() bool { return len(b.Nodes) > 1 }

// bootstrapper gives a node with an empty data directory its identity. It bootstraps a new cluster, or joins one
// that exists (join.go); anew.go decides which.
type bootstrapper struct{ n *Node }

// found founds the cluster after the other nodes were asked. It returns before they have answered.
func (bs bootstrapper) found() error {
	n := bs.n
	if !n.boot.asks() {
		if err := bs.writeFounding(); err != nil {
			return err
		}
		return n.startServices()
	}
	n.doorstep.shut()
	if err := n.net.Start(); err != nil {
		return err
	}
	n.spawn(func(ctx context.Context) {
		err := bs.mayFound(ctx)
		if err == nil {
			err = bs.writeFounding()
		}
		if err == nil {
			err = n.startServices()
		}
		if err != nil && ctx.Err() == nil {
			n.fail(err)
		}
	})
	return nil
}

// mayFound returns when this node may take part in the cluster. If it never may, the error says why.
func (bs bootstrapper) mayFound(ctx context.Context) error {
	n := bs.n
	began := time.Now()
	said := began.Add(askTimeout - foundLogEvery)
	for {
		silent, data, err := bs.askOthers(ctx)
		if err == nil {
			err = bs.refusedForever()
		}
		if err != nil {
			return err
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case data:
			if err = bs.registerFirst(ctx); err == nil || refusedForGood(err) {
				return bs.notNew(err)
			}
		case len(silent) == 0:
			return nil
		case n.boot.history.inherited() != nil && 2*len(silent) < len(n.boot.Nodes):
			return nil // as in etcd, a quorum of a migrated or restored cluster serves without the others
		case time.Since(began) >= foundTimeout:
			return bs.foundWithout(silent)
		}
		if time.Since(said) >= foundLogEvery {
			said = time.Now()
			if data {
				n.log.Warn("the cluster has data, and a quorum is required to confirm that this node is new: start the other nodes",
					zap.Error(err))
			} else {
				n.log.Warn("waiting for the nodes in --initial-cluster before bootstrapping, in case one of them has data",
					zap.Stringers("silent", silent), zap.Strings("why", reasons(silent)),
					zap.Duration("at-most", foundTimeout-time.Since(began).Round(time.Second)))
			}
		}
		if !clock.Sleep(ctx, askEvery) {
			return ctx.Err()
		}
	}
}

// silentNode is a node of the list that does not answer. If it is not down, another process answers at its
// address.
type silentNode struct {
	BootstrapNode
	down bool
	why  error // why it cannot be asked; may be nil
}

func (m silentNode) String() string { return m.Name + "=" + strings.Join(m.PeerURLs, ",") }

// reasons returns for each silent node why it cannot be asked.
func reasons(silent []silentNode) (why []string) {
	for _, m := range silent {
		why = append(why, m.Name+": "+cmp.Or(rejection.Text(m.why), "no answer"))
	}
	return why
}

// foundWithout decides after foundTimeout what to do about silent nodes. A node that is down is left out, as
// in etcd. If a different node answers at the address, or one that refuses this node, it may have the data
// that this node lacks. Then the result is an error.
func (bs bootstrapper) foundWithout(silent []silentNode) error {
	n := bs.n
	n.refusals.mu.Lock()
	defer n.refusals.mu.Unlock()
	for _, m := range silent {
		why, refused := n.refusals.by[m.ID]
		if m.down && !refused {
			continue
		}
		if rejection.TLSFailed(m.why) {
			return invalid("initial-cluster", "%v is reachable and may have data, but the request to it failed: %s", m, rejection.Text(m.why)).
				Fix("check that the peer certificates of both nodes are valid, and that each trusts the other's CA")
		}
		text := cmp.Or(rejection.Text(why), "another node is starting there")
		return invalid("initial-cluster", "%v cannot be used: %s", m, text).
			Fix("if this node belongs to a cluster that has data, start it with --join, or with --initial-cluster-state=existing after " +
				"`etcdctl member add`")
	}
	n.log.Warn("bootstrapping the cluster without a response from some nodes", zap.Stringers("silent", silent))
	return nil
}

// refusedForever returns an error if another node knows this node with another disk, or as removed. It also
// does so if most nodes belong to another cluster: then this node's flags are wrong. An address that leads to the
// wrong node of this cluster may yet be corrected, so that counts only after foundTimeout.
func (bs bootstrapper) refusedForever() error {
	n := bs.n
	n.refusals.mu.Lock()
	defer n.refusals.mu.Unlock()
	foreign := 0
	for _, why := range n.refusals.by {
		switch rejection.Of(why).GetReason() {
		case rejection.Removed, rejection.Fenced, rejection.OtherDisk:
			return bs.notNew(why)
		case rejection.OtherCluster:
			if foreign++; foreign > len(n.boot.Nodes)/2 {
				return bs.notNew(why)
			}
		}
	}
	return nil
}

// notNew turns a refusal by a cluster with data into an error for the operator. It returns nil if err is nil.
func (bs bootstrapper) notNew(err error) error {
	if err == nil {
		return nil
	}
	switch rejection.Of(err).GetReason() {
	case rejection.Removed, rejection.Fenced:
		if bs.n.cfg.SameForAll() {
			return ErrAnew
		}
		return invalid("initial-cluster", "the cluster has data, and member %v %s was removed from it", bs.n.id.Node, bs.n.id.Name).
			Fix("add it with `etcdctl member add` and start it with --initial-cluster-state=existing, or start it with --join")
	case rejection.OtherDisk:
		return bs.alreadyBootstrapped(err)
	}
	return refusal(err)
}

// alreadyBootstrapped returns an error, in etcd's words, that this member had another disk before. The
// rejection may name the member. A member that came by `member add` has a different id than its flags would give
// it.
func (bs bootstrapper) alreadyBootstrapped(rejected error) error {
	n := bs.n
	id, name := n.id.Node, n.id.Name
	if r := rejection.Of(rejected); r.GetMember() != 0 {
		id, name = ids.NodeID(r.GetMember()), r.GetMemberName()
	}
	err := invalid("data-dir", "%s is empty, but member %s %s has already been bootstrapped "+
		"with another disk", n.cfg.DataDir, id, name)
	if n.cfg.SameForAll() {
		return err.Fix("restore its data directory; or run `pontoon node "+
			"decommission %s --lost`, and this node joins as a new one", id)
	}
	return err.
		Fix("restore its data directory; or remove the member with `etcdctl member remove %s`, add it again, "+
			"and start it with --initial-cluster-state=existing", id)
}

// registerFirst registers this node's disk in the catalog of a cluster that has data, before the node votes
// for anything there.
func (bs bootstrapper) registerFirst(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return bs.n.client.RegisterNode(ctx, bs.n.registrar.info())
}

// askOthers asks all other nodes at once. It returns the nodes that do not answer, and whether the cluster
// has data. The error is final.
func (bs bootstrapper) askOthers(ctx context.Context) (silent []silentNode, data bool, final error) {
	n := bs.n
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	type answer struct {
		nodes []*pontoonpb.NodeRecord
		err   error
		silentNode
		final error
	}
	answers := make(chan answer, len(n.boot.Nodes))
	for _, m := range n.boot.Nodes {
		if m.ID != n.id.Node {
			go func() {
				a := answer{silentNode: silentNode{BootstrapNode: m}}
				if a.nodes, a.err = bs.askCatalog(ctx, m.ID); a.err != nil {
					a.down, a.why, a.final = bs.askAddress(m)
				}
				answers <- a
			}()
		}
	}
	for range len(n.boot.Nodes) - 1 {
		a := <-answers
		final = cmp.Or(final, a.final)
		if a.err != nil {
			silent = append(silent, a.silentNode)
			continue
		}
		n.refusals.mu.Lock()
		delete(n.refusals.by, a.ID) // an earlier refusal does not hold any more
		n.refusals.mu.Unlock()
		data = data || slices.ContainsFunc(a.nodes, func(r *pontoonpb.NodeRecord) bool { return r.GetDiskId() != 0 })
	}
	slices.SortFunc(silent, func(a, b silentNode) int { return cmp.Compare(a.Name, b.Name) })
	return silent, data, final
}

// askAddress asks the process at the address of a node that does not answer under its id. The member may have
// been replaced since, or the list may describe another cluster. An error means that there is a cluster with
// data.
func (bs bootstrapper) askAddress(m BootstrapNode) (down bool, why, final error) {
	c := &bs.n.cfg
	if c.Introduce == nil && c.Transport != nil {
		return true, nil, nil // the nodes have no addresses
	}
	ctx, cancel := context.WithTimeout(bs.n.run.ctx, askTimeout)
	defer cancel()
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: urlStrings(c.AdvertisePeerURLs)}
	_, err := c.asker()(ctx, m.PeerURLs[0], req)
	text := rejection.Text(err)
	switch {
	case err == nil:
		text = "it expects this node"
	case refusedForGood(err):
		return false, nil, bs.alreadyBootstrapped(err)
	case status.Code(err) == codes.NotFound:
	case rejection.Of(err) != nil: // the node cannot answer yet
		return false, err, nil
	default:
		return !rejection.TLSFailed(err), err, nil
	}
	if c.SameForAll() {
		return false, nil, ErrAnew
	}
	return false, nil, invalid("initial-cluster", "%s at %s belongs to a cluster that has data (%s)",
		m.Name, m.PeerURLs[0], text).
		Fix("to join it, start this node with --join, or with --initial-cluster-state=existing after `etcdctl member add`")
}

// askCatalog returns the nodes in another node's copy of the catalog. It returns none if that node has no
// copy.
func (bs bootstrapper) askCatalog(ctx context.Context, of ids.NodeID) ([]*pontoonpb.NodeRecord, error) {
	payload, err := proto.Marshal(&pontoonpb.PlacementCall{
		Kind: &pontoonpb.PlacementCall_Query{Query: &pontoonpb.BookQuery{Nodes: true}},
	})
	if err != nil {
		return nil, err
	}
	answer, err := transport.Call(ctx, bs.n.net, of, transport.MethodPlacement, payload)
	var elsewhere *ids.NotLeaderError
	if errors.As(err, &elsewhere) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	r := &pontoonpb.PlacementReply{}
	err = proto.Unmarshal(answer, r)
	return r.GetNodes(), err
}

// doorstep keeps Raft messages that arrive before this node may vote. If they were lost, the first election
// of a new cluster would need a second attempt.
type doorstep struct {
	mu      sync.Mutex
	waiting bool          // guarded by mu
	kept    []keptMessage // guarded by mu
}

type keptMessage struct {
	from ids.NodeID
	msgs []*pontoonpb.RaftMessage
}

// keptMax bounds the number of kept frames. The oldest are dropped first, because Raft sends dropped messages
// again.
const keptMax = 256

func (d *doorstep) shut() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waiting = true
}

func (d *doorstep) closed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.waiting
}

// keep stores messages that arrive too early. It returns false if the node accepts messages already.
func (d *doorstep) keep(from ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.waiting {
		if len(d.kept) == keptMax {
			d.kept = slices.Delete(d.kept, 0, 1)
		}
		d.kept = append(d.kept, keptMessage{from, msgs})
	}
	return d.waiting
}

// open passes the kept messages on, and lets later ones through.
func (d *doorstep) open(handle func(ids.NodeID, []*pontoonpb.RaftMessage)) {
	d.mu.Lock()
	kept := d.kept
	d.waiting, d.kept = false, nil
	d.mu.Unlock()
	for _, k := range kept {
		handle(k.from, k.msgs)
	}
}

// draft prepares the bootstrap of a cluster, which begins with a history or empty.
func (bs bootstrapper) draft(history *importedHistory) error {
	n, c := bs.n, &bs.n.cfg
	b, err := newBootstrap(c, history)
	if err != nil {
		return err
	}
	if history != nil && (history.ClusterID != b.ClusterID || history.Layout != b.layout) {
		return history.mismatch(c)
	}
	if err := bs.clearUnfounded(b, history.firstTerm()); err != nil {
		return err
	}
	draft, ok, err := loadValue(n.data, draftName)
	if err != nil {
		return err
	}
	if !ok {
		draft = newIdentity(c, b)
		if err := draft.saveAs(n.data, draftName); err != nil {
			return err
		}
	}
	n.id, n.known, n.boot = draft, draft, b
	first, _ := b.Local()
	if first == nil {
		return nil
	}
	pb := placement.Bootstrap{Ranges: b.Ranges, Settings: b.settings()}
	for _, m := range b.Nodes {
		pb.Nodes = append(pb.Nodes, placement.NodeInfo{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs})
	}
	pb.Nodes = append(pb.Nodes, b.later...)
	if history != nil {
		if pb.Auth, err = importedUsers(history.Auth); err != nil {
			return err
		}
	}
	if err := placement.InitEngine(n.placementEngine, *first, pb); err != nil || history == nil {
		return err
	}
	return history.initPlacement(n.placementEngine, pb)
}

// writeFounding writes the first state of this node's ranges, and then the identity. With the identity the
// node has founded its cluster. After a crash before that, the next start counts as the first one again.
func (bs bootstrapper) writeFounding() error {
	n := bs.n
	_, ranges := n.boot.Local()
	have, err := n.data.Ranges()
	if err != nil {
		return err
	}
	if len(have) == 0 {
		b := n.data.NewBatch()
		defer b.Close()
		for _, s := range ranges {
			b.CreateRange(s)
		}
		if err := b.Commit(true); err != nil {
			return err
		}
	}
	n.saved = true
	if err := n.id.save(n.data); err != nil {
		return err
	}
	return forgetImportedUsers(n.data)
}

// clearUnfounded removes what an earlier start has written to found a cluster, if it did not finish. If that
// was the same cluster as b, everything stays. So does an import. A replica that has voted or has taken an
// entry is no such remainder. If there is one without an identity, a part of the directory is missing, and
// the result is an error.
func (bs bootstrapper) clearUnfounded(b *Bootstrap, firstTerm uint64) error {
	n := bs.n
	draft, ok, err := loadValue(n.data, draftName)
	if err != nil {
		return err
	}
	remains := ok
	for _, e := range []*storage.Engine{n.data, n.placementEngine} {
		states, err := e.Ranges()
		if err != nil {
			return err
		}
		for _, s := range states {
			if !untouched(&s, firstTerm) {
				return invalid("data-dir", "%s has range replicas but no node identity: a part of it is missing",
					n.cfg.DataDir).Fix("restore the whole directory, or start with an empty one and replace the member")
			}
			remains = true
		}
	}
	if !remains || b != nil && b.history != nil {
		return nil
	}
	if ok && b != nil && draft.ClusterID == b.ClusterID && draft.Layout == b.layout && draft.Node == b.Self {
		return nil
	}
	n.log.Info("cleaning up after an interrupted start", zap.String("data-dir", n.cfg.DataDir))
	if err := errors.Join(n.data.Close(), n.placementEngine.Close()); err != nil {
		return err
	}
	n.data, n.placementEngine = nil, nil
	disk := n.cfg.disk()
	if err := errors.Join(disk.RemoveAll(n.cfg.PlacementDir()), disk.RemoveAll(n.cfg.EngineDir())); err != nil {
		return fmt.Errorf("failed to clear %s: %w", n.cfg.DataDir, err)
	}
	if err := n.openData(); err != nil {
		return err
	}
	return n.openPlacementEngine()
}

// untouched reports whether a replica is still in the first state of a new cluster. It has neither voted nor
// taken an entry.
func untouched(s *storage.RangeState, firstTerm uint64) bool {
	return s.Last == rangegroup.InitialIndex && s.HardState.GetTerm() <= firstTerm && s.HardState.GetVote() == 0
}

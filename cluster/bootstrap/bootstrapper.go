package bootstrap

import (
	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
)

// Bootstrapper creates this node's part of a new cluster. Call Wait if the plan has peers, and then Commit.
type Bootstrapper struct {
	Plan     *Plan
	Identity Identity // a draft until Commit

	cfg  *Config
	data *storage.Engine
}

// Prepare saves a draft identity, or resumes that of an earlier start, and initializes the placement replica if this
// node has one. The engines must have no Leftovers.
func Prepare(c *Config, p *Plan, data, placementEngine *storage.Engine) (*Bootstrapper, error) {
	initial, err := p.initialCatalog()
	if err != nil {
		return nil, err
	}
	draft, ok, err := loadIdentity(data, draftName)
	if err != nil {
		return nil, err
	}
	if ok && draft.EnablesAuth != p.EnablesAuth { // Leftovers has kept the draft for the sake of an import
		return nil, flagerr.Invalid(authFlag, "was added or removed since the first start on the import in %s", c.DataDir).
			Fix("undo that change, or remove the directory and import again")
	}
	if !ok {
		draft = newIdentity(c, p)
		if err := draft.saveAs(data, draftName); err != nil {
			return nil, err
		}
	}
	b := &Bootstrapper{Plan: p, Identity: draft, cfg: c, data: data}
	p.joinPeers = b.searches()
	return b, p.initPlacement(placementEngine, initial)
}

// authFlag sets Config.Auth.
const authFlag = "initial-root-password-file"

// initialCatalog returns what the catalog starts with. Nodes without a replica of it call this too, so that all
// refuse the same flags.
func (p *Plan) initialCatalog() (pb placement.Bootstrap, err error) {
	pb = placement.Bootstrap{Ranges: p.Ranges, Settings: p.settings()}
	for _, m := range p.Nodes {
		pb.Nodes = append(pb.Nodes, placement.NodeInfo{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs})
	}
	pb.Nodes = append(pb.Nodes, p.later...)
	if p.history != nil {
		pb.Auth, err = etcddir.LoadUsers(p.history.Auth)
	}
	if err != nil || !p.EnablesAuth {
		return pb, err
	}
	if pb.Auth, err = pb.Auth.EnableInitially(); err != nil {
		return pb, flagerr.Invalid(authFlag, "cannot enable auth in the imported data: %v", err).
			Fix("start without this flag and run `etcdctl auth enable`, or import again with --without-auth")
	}
	return pb, nil
}

func (p *Plan) initPlacement(e *storage.Engine, pb placement.Bootstrap) error {
	first, _ := p.Local()
	if first == nil {
		return nil
	}
	if err := placement.InitEngine(e, *first, pb); err != nil || p.history == nil {
		return err
	}
	return p.history.initPlacement(e, pb)
}

// Commit writes the initial state of this node's ranges, and then the identity. After a crash before that, the next
// start is a first start again.
func (b *Bootstrapper) Commit() error {
	have, err := b.data.Ranges()
	if err != nil {
		return err
	}
	if len(have) == 0 {
		batch := b.data.NewBatch()
		defer batch.Close()
		_, ranges := b.Plan.Local()
		for _, s := range ranges {
			batch.CreateRange(s)
		}
		if err := batch.Commit(true); err != nil {
			return err
		}
	}
	if err := b.Identity.Save(b.data); err != nil {
		return err
	}
	return ForgetImportedUsers(b.data)
}

// Leftovers reports whether engines without an identity must be cleared, because an interrupted start prepared
// another cluster than p in them. p is nil for a node that joins; otherwise an import is always kept. h may be nil.
//
// A replica that has voted or appended an entry is no leftover. Without an identity, it means that a part of the
// directory is missing, which is an error.
func Leftovers(c *Config, p *Plan, h *History, data, placementEngine *storage.Engine) (bool, error) {
	draft, drafted, err := loadIdentity(data, draftName)
	if err != nil {
		return false, err
	}
	written := drafted
	for _, e := range []*storage.Engine{data, placementEngine} {
		states, err := e.Ranges()
		if err != nil {
			return false, err
		}
		for _, s := range states {
			appended := s.Last != rangegroup.InitialIndex
			voted := s.HardState.GetTerm() > h.firstTerm() || s.HardState.GetVote() != 0
			if appended || voted {
				return false, flagerr.Invalid("data-dir", "%s has range replicas but no node identity: a part of it is missing", c.DataDir).
					Fix("restore the whole directory, or start with an empty one and replace the member")
			}
			written = true
		}
	}
	if !written || p == nil {
		return written, nil
	}
	if p.history != nil {
		return false, nil
	}
	sameCluster := draft.ClusterID == p.ClusterID && draft.Layout == p.identityLayout()
	resumable := drafted && sameCluster && draft.Node == p.Self
	return !resumable, nil
}

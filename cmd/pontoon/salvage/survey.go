package salvage

import (
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/cluster/recovery/indoubt"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Range is what is left of a range.
type Range struct {
	ID           ids.RangeID
	Span         ids.Span
	Found, Votes int // voters in the directories, and voters that the range had
	// Last is the greatest revision in the range. Final is a revision up to which it has everything. Later
	// changes may be missing, unless the range is Whole.
	Last, Final ids.Revision
	// Open is the number of transactions whose outcome is not known here.
	Open int
}

// Whole reports whether a majority of the voters is left. Then it has every acknowledged write, unless the
// Survey says otherwise.
func (r *Range) Whole() bool { return r.Found > r.Votes/2 }

// Survey is what the directories have.
type Survey struct {
	Ranges []Range // of user keys, in key order
	// Placement is the placement group, which has the users and roles, and Leases a lease range that lacks a
	// majority, if there is one. Only Found and Votes are known.
	Placement, Leases Range
	// Lost are the parts of the keyspace of which no directory has a replica.
	Lost []ids.Span
	// Missing says that no directory has a replica of the placement group, or of the system range.
	Missing error
	// Damage describes the corrupt directories. Their replicas are read, but not counted as Found.
	Damage []string
	// Mixed is evidence that the directories are from different moments, or empty. A Whole range may then lack writes too.
	Mixed string
	// Caveats are further reasons why a Whole range may lack acknowledged writes.
	Caveats []string
	// SkipsAhead says that clients may have seen revisions of which the directories know nothing. The file then jumps past
	// them, and has no history. So does every file that is rewound.
	SkipsAhead bool
	// Rewound is set if the keys are saved as they were at one revision.
	Rewound *Rewound
	// InDoubt are the batches of transactions that may be saved in part, because the placement group may have lost their
	// outcomes. There are none except with RewindNever.
	InDoubt []*pontoonpb.BatchInDoubt

	refusal error // why no state of one revision is saved
}

// survivors are the replicas in the copies.
type survivors struct {
	copies    []*copied
	histories []*history
	plan      *recovery.Plan
	catalog   *catalog.Catalog // empty if there is no replica of the placement group
	users     *auth.State      // may be newer than those of the catalog; see newestUsers
	// fork is set if the copies are only one side of a fork, which has all writes of the other.
	fork *fork
	// strayLeases may have been granted on a branch of the history whose logs have not survived.
	strayLeases []etcdfile.Lease
}

func (v *survivors) on(node ids.NodeID) *copied {
	return v.copies[slices.IndexFunc(v.copies, func(c *copied) bool { return c.origin.Node == node })]
}

// trusted reports whether a node's replicas count as votes. A removed node may have been replaced in ways that
// none of the directories has recorded, and a corrupt one may have lost writes that it acknowledged.
func (v *survivors) trusted(node ids.NodeID) bool {
	n, _ := v.catalog.Node(node)
	c := v.on(node)
	return !c.origin.Removed && len(c.damage) == 0 && n.State != pontoonpb.NodeState_NODE_GONE
}

func (v *survivors) count(r *recovery.Range) Range {
	d := r.Newest.Desc
	if listed := v.catalog.Range(r.ID); listed != nil && listed.Generation > d.Generation {
		d = listed
	}
	return Range{ID: r.ID, Span: r.Span, Found: r.VotersLeft(d, v.trusted), Votes: d.Voters()}
}

// survey reports what each range lacks.
func (v *survivors) survey() (*Survey, error) {
	caveats, err := v.caveats()
	if err != nil {
		return nil, err
	}
	s := &Survey{Mixed: v.differentMoments(), Caveats: caveats}
	for _, c := range v.copies {
		s.Damage = append(s.Damage, c.damage...)
	}
	for _, r := range v.plan.Ranges {
		out := v.count(r)
		if !ids.UserSpace.Covers(r.Span) {
			if s.Leases.ID == 0 || !out.Whole() {
				s.Leases = out
			}
			continue
		}
		c, err := recovery.Inspect(v.on(r.Survivor.Node).data, r.ID)
		if err != nil {
			return nil, err
		}
		out.Last, out.Final, out.Open = c.Last, c.Final, c.Undecided
		s.Ranges = append(s.Ranges, out)
	}
	for _, gap := range v.plan.Gaps {
		if ids.UserSpace.Covers(gap) {
			s.Lost = append(s.Lost, gap)
		} else {
			s.Missing = errNoLeases
		}
	}
	if v.plan.Placement == nil {
		s.Missing = errors.Join(errNoPlacement, s.Missing)
	} else {
		s.Placement = v.count(v.plan.Placement)
	}
	s.SkipsAhead = !s.Placement.Whole() || s.Mixed != "" || v.catalog.JumpIsDue()
	return s, nil
}

// inDoubt returns the batches whose outcomes the placement group may have lost.
func (v *survivors) inDoubt(s *Survey) (all []*pontoonpb.BatchInDoubt, err error) {
	var outcomes recovery.Outcomes
	if p := v.plan.Placement; p != nil {
		if s.Mixed == "" && (s.Placement.Whole() || p.SawAllCommits(v.trusted)) {
			return nil, nil
		}
		c := v.on(p.Survivor.Node)
		if outcomes, err = recovery.ReadOutcomes(c.meta, v.catalog); err != nil {
			return nil, c.unusable(err)
		}
	}
	for _, r := range v.plan.Ranges {
		c := v.on(r.Survivor.Node)
		parts, err := outcomes.InDoubt(c.data, r.ID)
		if err != nil {
			return nil, c.unusable(err)
		}
		all = append(all, parts...)
	}
	return indoubt.Merge(all), nil
}

var (
	errNoPlacement = errors.New("no directory has a replica of the placement group: " +
		"users and roles are lost, and auth will be disabled")
	errNoLeases = errors.New("no directory has a replica of a system range: " +
		"its leases are lost, and their keys will expire 60 s after the restore")
)

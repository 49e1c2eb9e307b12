package adopt

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// An adoption's keys in the destination are these prefixes, followed by its name.
const (
	RecordPrefix = gate.StatePrefix + "record/"
	ownerPrefix  = gate.StatePrefix + "owner/" // its mod revision identifies the current session
	alivePrefix  = gate.StatePrefix + "alive/" // is put regularly while that session lasts
	leasePrefix  = gate.StatePrefix + "lease/" // NAME/ID holds the gate.Hold of a lease

	tenantsPrefix = gate.StatePrefix + "tenants/" // lists the tenants that get keys; the record is written too often for that
)

// Source says how to reach the source. It is stored, so it holds no secrets.
type Source struct {
	Endpoints []string `json:"endpoints,omitempty"`
	Snapshot  string   `json:"snapshot,omitempty"`
	CACert    string   `json:"cacert,omitempty"`
	Cert      string   `json:"cert,omitempty"`
	Key       string   `json:"key,omitempty"`
	User      string   `json:"user,omitempty"`
	// NewLeaseIDs renumbers the leases of a snapshot, so that a clone can exist beside its original.
	NewLeaseIDs bool `json:"newLeaseIDs,omitempty"`
}

func (s Source) String() string { return s.Snapshot + strings.Join(s.Endpoints, ",") }

// Spec says what to adopt.
type Spec struct {
	Name           string   `json:"name"`
	From           Source   `json:"from"`
	Prefix         string   `json:"prefix"`
	As             string   `json:"as"`                // replaces Prefix
	Exclude        []string `json:"exclude,omitempty"` // prefixes of source keys
	AllowEncrypted bool     `json:"allowEncrypted,omitempty"`
	// Unordered keeps only the order of keys with leases.
	Unordered bool `json:"unordered,omitempty"`
	// AllowUnowned accepts that the tenants which get keys cannot renew the leases.
	AllowUnowned bool `json:"allowUnowned,omitempty"`
	// User owns the leases in the destination. If it has a Namespace, As begins with that.
	User      string `json:"user,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	// SourceNamespace is the source's namespace that contains Prefix, if there is one and the source's user may list it.
	SourceNamespace string `json:"sourceNamespace,omitempty"`
	// SourceCreated identifies the source's tenant that contains Prefix, if the source is running and has told.
	SourceCreated *int64 `json:"sourceCreated,omitempty"`
}

var validName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,62}$`)

// Check returns what is wrong with a spec, or nil.
func (s *Spec) Check() error {
	if !validName.MatchString(s.Name) {
		return fmt.Errorf("invalid name %q: expected up to 63 lowercase letters, digits and hyphens", s.Name)
	}
	for _, p := range append([]string{s.Prefix, s.As, s.Namespace, s.SourceNamespace}, s.Exclude...) {
		if !utf8.ValidString(p) || strings.HasPrefix(p, gate.StatePrefix) {
			return fmt.Errorf("invalid prefix %q: expected UTF-8 that does not begin with %s", p, gate.StatePrefix)
		}
	}
	for _, p := range s.Exclude {
		if !strings.HasPrefix(p, s.Prefix) || p == s.Prefix {
			return fmt.Errorf("invalid --exclude %q: expected a longer prefix that begins with %q", p, s.Prefix)
		}
	}
	return nil
}

// spans returns the adopted keys in order, relative to the prefix. The last span is unbounded.
func (s *Spec) spans() (spans []gate.Span) {
	var holes []string
	for _, p := range s.Exclude {
		holes = append(holes, strings.TrimPrefix(p, s.Prefix))
	}
	if rest, ok := strings.CutPrefix(gate.StatePrefix, s.As); ok {
		holes = append(holes, rest)
	}
	slices.Sort(holes)
	var start []byte
	for _, p := range holes {
		hole := gate.Prefix(p)
		if bytes.Compare(start, hole.Start) < 0 {
			spans = append(spans, gate.Span{Start: start, End: hole.Start})
		}
		if hole.EndsAfter(start) {
			start = hole.End
		}
	}
	return append(spans, gate.Span{Start: start})
}

// targets returns the adopted keys as the destination names them.
func (s *Spec) targets() []gate.Span { return s.spansUnder(s.As) }

func (s *Spec) spansUnder(prefix string) []gate.Span {
	spans := s.spans()
	for i := range spans {
		spans[i] = absolute(prefix, spans[i])
	}
	return spans
}

// renames reports whether the keys change both as they are stored and as their clients see them.
func (s *Spec) renames() bool {
	return s.As != s.Prefix && s.As != s.Namespace+strings.TrimPrefix(s.Prefix, s.SourceNamespace)
}

// Touched returns the tenants that have adopted keys. The prefix is Prefix for the source's, and As for the destination's.
func (s *Spec) Touched(tenants []*pontoonpb.AuthTenant, prefix string) []*pontoonpb.AuthTenant {
	spans := s.spansUnder(prefix)
	return slices.DeleteFunc(slices.Clone(tenants), func(t *pontoonpb.AuthTenant) bool {
		return !slices.ContainsFunc(spans, gate.Prefix(string(t.Prefix)).Overlaps)
	})
}

// checkKey returns an error if a key would not survive the change of its prefix.
func (s *Spec) checkKey(kv *mvccpb.KeyValue) error {
	switch {
	case s.As == s.Namespace && len(kv.Key) == 0:
		return fmt.Errorf("the key %q would become empty: choose another --as", s.Prefix)
	case s.renames() && !s.AllowEncrypted:
		return CheckRenaming(s.Prefix+string(kv.Key), kv.Value, "--tenant or --for-user")
	}
	return nil
}

// Phase is how far an adoption has come.
type Phase string

// The phases. The change to Opening is the commit point of the cut.
const (
	Preparing Phase = "preparing"
	Copying   Phase = "copying"
	Comparing Phase = "comparing"
	Following Phase = "following"
	Opening   Phase = "opening"
	Done      Phase = "done"
	Aborting  Phase = "aborting"
)

// IsCut reports whether the keys belong to the destination permanently.
func (p Phase) IsCut() bool { return p == Opening || p == Done }

// Record is the stored state of an adoption.
type Record struct {
	Spec
	Phase     Phase     `json:"phase"`
	ClusterID uint64    `json:"clusterID"` // of the source
	HeldTTL   int64     `json:"heldTTL"`   // for the next leases to be listed; see generations
	Base      int64     `json:"base"`      // the revision that separates the source's from the destination's
	Raised    time.Time `json:"raised"`    // when the destination was seen above Base
	// A Clone has no clients that remember its source's revisions, so it needs no jump, and no compaction of the cluster.
	Clone bool `json:"clone,omitempty"`

	// Replaying the source's events after Applied makes the copy exact: while copying, only its keys below Cursor.
	Applied int64  `json:"applied"`
	Cursor  []byte `json:"cursor,omitempty"`
	Ahead   int64  `json:"ahead"` // the highest source revision from which anything was written
	Whole   Point  `json:"whole"` // when the copy last had exactly one source revision
	// Compared is when the copy was last found identical. It is only set in and after the phase Following.
	Compared Point     `json:"compared"`
	CaughtUp time.Time `json:"caughtUp"` // Whole has all that the source had acknowledged by then

	// While copying, the destination has the source's changes up to the higher of these, in the right order.
	Trusted  int64 `json:"trusted,omitempty"`  // Whole.Source, in a recopy
	Replayed int64 `json:"replayed,omitempty"` // by this copy
	// InOrder is set if the copy has the order of the source's revisions. 0.8.0 drops it when it writes the record.
	InOrder bool `json:"inOrder,omitempty"`
	// Reordering is set while a recopy establishes that order. Rewriting follows with its first write, which tears the copy
	// even if the source is still at the same revision.
	Reordering bool `json:"reordering,omitempty"`
	Rewriting  bool `json:"rewriting,omitempty"`
	// Rebasing is the destination's revision before the first write of an unfinished rebase.
	Rebasing int64 `json:"rebasing,omitempty"`
	// Hidden is set while the PartialSetting may exist.
	Hidden bool `json:"hidden,omitempty"`

	Highest int64   `json:"highest,omitempty"` // revision that the source was seen at, in any of its histories
	Witness Witness `json:"witness,omitzero"`
	// WitnessKept is set if the witness of a recopy stands for all keys. 0.8.0 had one only for those that it had scanned.
	WitnessKept bool   `json:"witnessKept,omitempty"`
	Diverged    string `json:"diverged,omitempty"`    // the evidence that the source has another history than the copy
	Unexplained string `json:"unexplained,omitempty"` // the keys that the source may have lost; Diverged repeats it, to stop the adoption

	// Until Covered, no copy has written a key at or above Unwritten.
	Unwritten []byte `json:"unwritten,omitempty"`
	Covered   bool   `json:"covered,omitempty"`

	Keys    int64  `json:"keys"`              // passed by the current or the last scan
	Total   int64  `json:"total"`             // found by the last complete scan
	Problem string `json:"problem,omitempty"` // why the copy is being repeated
	Alarm   uint64 `json:"alarm,omitempty"`   // member ID of the alarm that a cut may have raised in the source
	Fenced  bool   `json:"fenced,omitempty"`  // the source is a Pontoon, and Alarm names a gate.Fence
	Error   string `json:"error,omitempty"`   // why the last session has ended, until a step succeeds
	Forced  bool   `json:"forced,omitempty"`

	// The revisions of the destination at which Alarm and Forced were first stored; see stamp.
	StoppedAt int64 `json:"stoppedAt,omitempty"`
	ForcedAt  int64 `json:"forcedAt,omitempty"`
	// Without the destination's answer, the cut that stored Alarm may clear it for ReopenFor, which ends at ReopenBy on its clock.
	ReopenFor time.Duration `json:"reopenFor,omitempty"`
	ReopenBy  time.Time     `json:"reopenBy,omitzero"`
	// StoppedFor names a forgotten adoption that relies on Alarm, because it was forced or exposed.
	StoppedFor string `json:"stoppedFor,omitempty"`
	// ExposedBefore has the create revisions of the adoptions that were exposed before Alarm, and so do not rely on it.
	ExposedBefore []int64 `json:"exposedBefore,omitempty"`

	Revoking []int64 `json:"revoking,omitempty"` // leases whose revocation may be in flight

	// Owner and Previous make each write unique, so that a retry recognizes its first attempt.
	Owner    int64     `json:"owner"`
	Previous int64     `json:"previous"`
	Updated  time.Time `json:"updated"`
	Yielded  bool      `json:"yielded,omitempty"` // the owner has stopped, so another need not wait

	// Needs is a text with which releases up to 0.9.0 made 0.4.0 reject the record. JSON names match without case, so
	// without this field, the text would replace Name. DecodeRecord drops it.
	Needs string `json:"NAME,omitempty"`

	created int64 // the create revision, which tells adoptions with the same name apart
}

// ID identifies the adoption in metrics. They need no authentication, and a name is often that of a tenant. The other
// inputs keep a reader from confirming a guessed name.
func (r *Record) ID() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d", r.Name, r.created, r.ClusterID))
	return hex.EncodeToString(sum[:6])
}

// thisWrite is the StoppedAt of the write that first stores an alarm.
const thisWrite = -1

// stamp notes the revision at which the record was stored, which the write itself cannot know. 0.7.0 drops these fields
// whenever it writes. Its stops then count as early as possible and its forced cuts as late, which keeps a source stopped.
func (r *Record) stamp(revision int64) {
	if r.StoppedAt == thisWrite {
		r.StoppedAt = revision
	}
	if r.Alarm != 0 && r.StoppedAt == 0 {
		r.StoppedAt = r.created
	}
	if r.Forced && r.ForcedAt == 0 {
		r.ForcedAt = revision
	}
}

// Point is a pair of revisions at which both sides have the same keys.
type Point struct {
	Source      int64 `json:"source"`
	Destination int64 `json:"destination"`
}

// Partial reports whether the copy may mix several revisions of the source.
func (r *Record) Partial() bool {
	return r.Phase == Copying && r.Trusted == 0 || r.Whole.Source == 0 || r.Ahead > r.Whole.Source || r.Rewriting
}

const partialRemedy = "--allow-partial opens it as it is"

// CheckForce returns an error if a forced cut has no copy to open.
func (r *Record) CheckForce(allowPartial bool) error {
	switch {
	case r.Phase == Preparing || r.Phase == Aborting:
		return fmt.Errorf("the adoption %s is %s, and has no copy", r.Name, r.Phase)
	case r.Whole.Source == 0 && !allowPartial:
		return fmt.Errorf("the copy of %s is incomplete: %s", r.Name, partialRemedy)
	}
	return nil
}

// DecodeRecord reads a key that begins with RecordPrefix.
func DecodeRecord(kv *mvccpb.KeyValue) (r Record, err error) {
	if err = json.Unmarshal(kv.Value, &r); err == nil {
		err = r.Check()
	}
	if err != nil {
		return r, fmt.Errorf("failed to read the adoption record %q: %w", kv.Key, err)
	}
	r.Needs = ""
	r.Highest = max(r.Highest, r.Applied, r.Ahead) // 0.4.0 does not store it
	r.created = kv.CreateRevision
	r.stamp(kv.ModRevision)
	return r, nil
}

func encode(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err) // all callers pass plain data
	}
	return b
}

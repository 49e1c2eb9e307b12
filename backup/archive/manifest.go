package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// format is the version of manifests that are complete and not sealed. A reader refuses a version that it does not know.
// Fields that an earlier release can ignore do not change it, so that backups stay readable after a rollback.
const format = 1

// Manifest describes a backup.
type Manifest struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster"` // its id, as etcdctl prints it
	// Revision is the last one that the backup has. Base is that of the backup before it; 0: this one is
	// full. If the two are equal, only users or settings have changed.
	Revision ids.Revision `json:"revision"`
	Base     ids.Revision `json:"base"`
	// Time is when Revision was current. Moments has earlier revisions and their times, since the base.
	Time    time.Time `json:"time"`
	Moments []Moment  `json:"moments,omitempty"`
	Leases  []Lease   `json:"leases,omitempty"`
	Users   *Users    `json:"users,omitempty"` // nil: there are no users and roles
	Pieces  []Piece   `json:"pieces"`          // in key order; together they are all keys

	// Legacy manifests have none of the following fields; see legacy.go.

	Seq int `json:"seq,omitempty"` // see Ref
	// History is a random ID that backups share if they are proven to come from the same cluster history. Origin and
	// Token are the evidence; see Witness.
	History string `json:"history,omitempty"`
	Origin  string `json:"origin,omitempty"`
	Token   string `json:"token,omitempty"`
	Parent  string `json:"parent,omitempty"` // the fingerprint of the base
	// Recipients are the age public keys of the whole chain, sorted; empty: it is not encrypted.
	Recipients []string  `json:"recipients,omitempty"`
	Settings   *Settings `json:"settings,omitempty"` // nil: there are none
	// Gaps is nil unless the backup is incomplete. The pieces of its keys are empty.
	Gaps *Gaps `json:"gaps,omitempty"`
	// EndedLeases ended while the backup was made. If LeasesComplete is set, they and Leases are all the leases
	// that keys from earlier backups can have at Revision; see leases.go.
	EndedLeases    []Lease `json:"ended_leases,omitempty"`
	LeasesComplete bool    `json:"leases_complete,omitempty"`
	// RevokedLeases ended after the first point in time that the backup adds.
	RevokedLeases []RevokedLease `json:"revoked_leases,omitempty"`
	// Order is "checked" if the writers of this backup, and of all that it builds on, have checked the order of their
	// versions; see unchecked.go.
	Order string `json:"order,omitempty"`
	// LastWrite is at or above the newest version in this backup and those that it builds on. It is below Revision if no key
	// has the last revisions, as after a failover. Releases up to 0.8.0 wrote none.
	LastWrite ids.Revision `json:"last_write,omitempty"`
	// TenantDeleted is the last deletion of a tenant before the backup began; see deleted.go.
	TenantDeleted ids.Revision `json:"tenant_deleted,omitempty"`
	// Sealed has the spans of Pieces and Gaps, and the leases, unless they were decrypted; see seal.go.
	Sealed *Sealed `json:"sealed,omitempty"`
}

func (m *Manifest) ref() Ref { return Ref{Revision: m.Revision, Base: m.Base, Seq: m.Seq} }

func (m *Manifest) sameHistory(other *Manifest) bool {
	return other != nil && m.History == other.History && m.Cluster == other.Cluster
}

// encrypted reports whether a restore of the backup needs an identity.
func (m *Manifest) encrypted() bool {
	return len(m.Recipients) > 0 ||
		slices.ContainsFunc(m.files(), func(f file) bool { return encrypted(f.name) })
}

// Piece is one data file of a backup. It has all versions of the keys in a span, from after revision From up to the
// backup's revision.
type Piece struct {
	Start []byte `json:"start"` // an addressed key
	End   []byte `json:"end"`
	// From is the base's revision, or 0. In the latter case the piece has the whole history since Floor, and
	// the last version of each key at or below that.
	From  ids.Revision `json:"from"`
	Floor ids.Revision `json:"floor,omitempty"`

	Name     string `json:"name,omitempty"` // the file's name; empty: there are no versions, and no file
	Size     int64  `json:"size,omitempty"`
	SHA256   []byte `json:"sha256,omitempty"`
	Versions int64  `json:"versions,omitempty"`
	Summary  []byte `json:"summary,omitempty"` // see summary.go; earlier releases wrote none
	// OrderChecked says that the writer has checked the order of the versions, which releases up to 0.7.0 did not.
	OrderChecked bool `json:"order_checked,omitempty"`
	// LastWrite is the revision of the newest version. Releases up to 0.8.0 wrote none.
	LastWrite ids.Revision `json:"last_write,omitempty"`
}

// Users names the file with the users and roles. An incremental backup reuses the file of its base until they change.
type Users struct {
	// Enabled and Revision are those of etcdfile.Auth. Every change of users or roles alters at least one of them.
	Enabled  bool   `json:"enabled"`
	Revision uint64 `json:"revision"`
	// Floors is a hash of the tenants' floors in the file. It is empty if there are no tenants, or if a release up to 0.8.0
	// wrote the manifest: the floors are then unknown.
	Floors string `json:"floors,omitempty"`

	Name   string `json:"name"`
	Size   int64  `json:"size"`
	SHA256 []byte `json:"sha256"`
}

// Moment says which revision was current at a time.
type Moment struct {
	Time     time.Time    `json:"t"`
	Revision ids.Revision `json:"r"`
}

// Lease is a lease with its granted time to live in seconds.
type Lease struct {
	ID    int64            `json:"id,string"` // as text, because many readers of JSON round large numbers
	TTL   int64            `json:"ttl"`
	Owner leaseowner.Owner `json:"owner,omitzero"`
}

// RevokedLease is a backup.RevokedLease as a manifest stores it.
type RevokedLease struct {
	Lease
	Revision ids.Revision `json:"revision"` // from which it had no keys
}

func (p *Piece) span() ids.Span { return ids.Span{Start: p.Start, End: p.End} }

// Size is how much the pieces take in the store.
func (m *Manifest) Size() (n int64) {
	for i := range m.Pieces {
		n += m.Pieces[i].Size
	}
	return n
}

// Changed is how many pieces have versions.
func (m *Manifest) Changed() (n int) {
	for i := range m.Pieces {
		if m.Pieces[i].Name != "" {
			n++
		}
	}
	return n
}

// check verifies that the pieces cover all keys without overlap, and that each either continues from the base backup or
// has the whole history. Only its checksum protects a locked manifest.
func (m *Manifest) check() error {
	if m.Format > sealedFormat {
		return newerFormatError(m.Format)
	}
	if m.Format == incompleteFormat && m.Gaps == nil {
		return errors.New("the manifest of an incomplete backup does not say what is missing")
	}
	if m.locked() {
		return nil
	}
	end := ids.UserSpace.Start
	for i := range m.Pieces {
		p := &m.Pieces[i]
		switch c := bytes.Compare(p.Start, end); {
		case c > 0:
			return fmt.Errorf("no piece covers the keys from %s to %s",
				ids.KeyString(end), ids.KeyString(p.Start))
		case c < 0:
			return fmt.Errorf("two pieces overlap at key %s", ids.KeyString(p.Start))
		case p.span().Empty():
			return fmt.Errorf("a piece at %s has no keys", ids.KeyString(p.Start))
		case p.From != 0 && p.From != m.Base:
			return fmt.Errorf("the piece at %s starts at revision %d, but the previous backup is at revision %d",
				ids.KeyString(p.Start), p.From, m.Base)
		}
		end = p.End
	}
	if !bytes.Equal(end, ids.UserSpace.End) {
		return fmt.Errorf("no piece covers the keys from %s onward", ids.KeyString(end))
	}
	return nil
}

// newerFormatError is the format of a manifest that a later release has written.
type newerFormatError int

func (e newerFormatError) Error() string {
	return fmt.Sprintf("unsupported format %d: this release reads formats up to %d; use a newer release", int(e), sealedFormat)
}

// compact merges adjacent pieces that have no versions.
func compact(pieces []Piece) []Piece {
	out := pieces[:0:0]
	for _, p := range pieces {
		if n := len(out); n > 0 {
			last := &out[n-1]
			if last.Name == "" && p.Name == "" && last.From == p.From && last.Floor == p.Floor &&
				bytes.Equal(last.End, p.Start) {
				last.End = p.End
				continue
			}
		}
		out = append(out, p)
	}
	return out
}

// Ref is a backup as its name describes it.
type Ref struct {
	Revision, Base ids.Revision
	Written        time.Time // by the clock of the store
	// Seq orders the backups of one revision. A backup is never rewritten, so a change of users, settings or
	// recipients, or a repeated full backup, adds one even if no key has changed.
	Seq int
}

// compareRefs orders backups from old to new. Within one revision and Seq, the full backup is the later one.
func compareRefs(a, b Ref) int {
	return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Seq, b.Seq), cmp.Compare(b.Base, a.Base))
}

// The folders of an archive.
const (
	manifestsDir  = "manifests/"
	dataDir       = "data/"
	unfinishedDir = "unfinished/"
	droppedDir    = "dropped/"
	checkedDir    = "checked/"
	corruptDir    = "corrupt/"
)

// name is the name of the backup in a folder. Names sort by revision.
func (r Ref) name(dir string) string {
	if r.Seq > 0 {
		return fmt.Sprintf("%s%014d-%d-%d.json", dir, r.Revision, r.Base, r.Seq)
	}
	return fmt.Sprintf("%s%014d-%d.json", dir, r.Revision, r.Base)
}

// parseName reads the revisions in a name. rest is what follows them.
func parseName(name, dir string) (r Ref, rest string, ok bool) {
	name, ok = strings.CutSuffix(strings.TrimPrefix(name, dir), ".json")
	words := strings.SplitN(name, "-", 3)
	if !ok || len(words) < 2 {
		return r, "", false
	}
	revision, err1 := strconv.ParseInt(words[0], 10, 64)
	base, err2 := strconv.ParseInt(words[1], 10, 64)
	if len(words) == 3 {
		rest = words[2]
	}
	r.Revision, r.Base = ids.Revision(revision), ids.Revision(base)
	return r, rest, err1 == nil && err2 == nil && r.Base >= 0 && r.Revision >= max(r.Base, 1)
}

// refs lists the backups in a folder, oldest first.
func (a *Archive) refs(ctx context.Context, dir string) (out []Ref, err error) {
	err = a.store.List(ctx, dir, func(o store.Object) error {
		r, rest, ok := parseName(o.Name, dir)
		r.Seq, _ = strconv.Atoi(rest) // a name that is not canonical is skipped
		if ok && r.name(dir) == o.Name {
			r.Written = o.Modified
			out = append(out, r)
		}
		return nil
	})
	slices.SortFunc(out, compareRefs)
	return out, err
}

// Backups lists all backups, oldest first.
func (a *Archive) Backups(ctx context.Context) ([]Ref, error) { return a.refs(ctx, manifestsDir) }

// Manifest reads a backup's manifest and checks it. Without a matching identity, a sealed manifest stays locked.
func (a *Archive) Manifest(ctx context.Context, r Ref) (*Manifest, error) {
	m := &Manifest{}
	checksummed, err := a.readJSON(ctx, r.name(manifestsDir), m)
	if err != nil {
		return nil, err
	}
	if m.Format <= sealedFormat { // a newer format may be sealed in another way
		err = m.unsealAsRecipient(a.identities)
	}
	if err == nil {
		err = m.check()
	}
	if err == nil && !checksummed {
		err = m.checkLegacy()
	}
	if err == nil && compareRefs(m.ref(), r) != 0 {
		err = fmt.Errorf("the manifest describes revisions %d to %d instead", m.Base, m.Revision)
	}
	if err != nil {
		return nil, &DamagedError{Object: r.name(manifestsDir), Cause: err}
	}
	return m, nil
}

// DamagedError says that a file is missing or corrupt. Other errors may be temporary.
type DamagedError struct {
	Object string
	Cause  error
}

func (e *DamagedError) Error() string { return fmt.Sprintf("%s: %v", e.Object, e.Cause) }

func (e *DamagedError) Unwrap() error { return e.Cause }

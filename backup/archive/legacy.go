package archive

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// legacy reports whether a release without manifest checksums wrote the manifest. Such a release may also
// have rewritten a newer manifest, which drops the fields that it does not know.
func (m *Manifest) legacy() bool { return m.History == "" }

// checkLegacy checks a manifest without a checksum for the redundancy that it has. A corrupt time, lease or
// compaction floor can go undetected.
func (m *Manifest) checkLegacy() error {
	if !m.legacy() || m.Seq != 0 || m.Parent != "" || m.Settings != nil || m.Format == sealedFormat || m.locked() {
		return errors.New("the checksum is missing: the file is corrupt")
	}
	if m.Format < 1 || m.Time.IsZero() {
		return errors.New("invalid format or time: the file is corrupt")
	}
	var floor ids.Revision // the same in all pieces that have one
	for i := range m.Pieces {
		p := &m.Pieces[i]
		ok := p.Floor == 0
		if p.From == 0 {
			ok = p.Floor >= 1 && p.Floor <= m.Revision && (floor == 0 || p.Floor == floor)
			floor = p.Floor
		}
		if p.Name == "" {
			ok = ok && p.Size == 0 && p.Versions == 0 && len(p.SHA256) == 0
		} else {
			ok = ok && strings.HasPrefix(p.Name, piecePrefix(p.span(), p.From, m.Revision))
		}
		if !ok {
			return fmt.Errorf("inconsistent piece at %s: the file is corrupt", ids.KeyString(p.Start))
		}
	}
	for i, at := range m.Moments {
		// It can equal the backup's revision if an earlier release has rewritten a newer manifest.
		if at.Revision <= m.Base || at.Revision > m.Revision ||
			i > 0 && at.Revision <= m.Moments[i-1].Revision {
			return fmt.Errorf("invalid point in time at revision %d: the file is corrupt", at.Revision)
		}
	}
	return nil
}

// legacyUsers returns the newest users among the legacy backups of m's revision. Earlier releases rewrote
// the users of one of these backups when no key had changed.
func (a *Archive) legacyUsers(ctx context.Context, m *Manifest) (*Users, error) {
	refs, err := a.Backups(ctx)
	if err != nil {
		return nil, err
	}
	newest := m.Users
	for _, r := range refs {
		if r.Revision != m.Revision || r.Seq != 0 || r.Base == m.Base {
			continue
		}
		other, err := a.Manifest(ctx, r)
		if err != nil {
			return nil, err
		}
		if u := other.Users; other.legacy() && u != nil && (newest == nil || u.after(newest)) {
			newest = u
		}
	}
	return newest, nil
}

// after reports whether u is newer. Enabling auth is the only change that does not raise the revision.
func (u *Users) after(v *Users) bool {
	return u.Revision > v.Revision || u.Revision == v.Revision && u.Enabled && !v.Enabled
}

package archive

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var (
	privateKey   = ids.UserKey([]byte("d/private@example.org"))
	privateLease = Lease{ID: 7, TTL: 600, Owner: leaseowner.Owner{User: "private-user", Namespace: "/private/"}}
)

// withNames returns a cluster whose range boundary, lease and setting have names, and the options for its encrypted backups.
func withNames(t *testing.T) (*cluster, Options, *age.HybridIdentity) {
	id, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	c, _ := inMemory()
	c.splitLocked(privateKey)
	c.write(20)
	c.quota = 1
	o := c.options(id)
	o.Leases = func(context.Context) ([]Lease, error) { return []Lease{privateLease}, nil }
	o.RevokedLeases = func(context.Context) ([]backup.RevokedLease, error) {
		return []backup.RevokedLease{{Lease: etcdfile.Lease(privateLease), Revision: 2}}, nil
	}
	return c, o, id
}

// revealed returns the files that show a name of withNames, or its hash, to a reader without an identity.
func revealed(t *testing.T, a *Archive) (names []string) {
	firstSpan := shortHash(fmt.Sprintf("%x-%x", ids.UserSpace.Start, privateKey))
	for name, data := range filesOf(t, a) {
		hasKey := bytes.Contains(data, []byte(base64.StdEncoding.EncodeToString(privateKey)))
		if hasKey || bytes.Contains(data, []byte("private")) || strings.Contains(name, firstSpan) {
			names = append(names, name)
		}
	}
	return names
}

func TestEncryptedBackupRevealsNoNames(t *testing.T) {
	c, o, id := withNames(t)
	m := save(t, c.a, o)
	c.write(20)
	save(t, c.a, o)
	r := c.a.newRun(&o, &position{evidence: &evidence{secret: c.settings[SecretSetting]}})
	r.name, r.Pieces = unfinishedDir+"note.json", m.Pieces
	if err := r.note(t.Context()); err != nil {
		t.Fatal(err)
	}
	owner := New(c.a.store, id)
	owner.markCorrupt(t.Context(), Ref{Revision: 1}, fmt.Errorf("bad order at %s", privateKey))
	if names := revealed(t, c.a); len(names) > 0 {
		t.Errorf("%q reveal names", names)
	}

	resumed := &run{a: c.a, at: r.at, name: r.name}
	if err := resumed.load(t.Context()); err != nil || !reflect.DeepEqual(resumed.Pieces, m.Pieces) {
		t.Errorf("the cluster resumes with the pieces %v, want %v (%v)", resumed.Pieces, m.Pieces, err)
	}
	c.wantRestores(t, owner)
	if p, err := owner.Point(t.Context(), ids.UserSpace, 0); err != nil || len(p.Leases) != 1 || p.Leases[0] != privateLease {
		t.Errorf("the restore point is %+v, want the lease %v (%v)", p, privateLease, err)
	}
}

func TestSealedBackupWithoutIdentity(t *testing.T) {
	c, o, _ := withNames(t)
	for _, o.Full = range []bool{false, false, true} {
		c.write(5)
		save(t, c.a, o)
	}
	other, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	for a, want := range map[*Archive]error{c.a: ErrEncrypted, New(c.a.store, other): errOtherRecipients} {
		if v, err := a.Verify(t.Context(), nil); err != nil || !v.NewestIntact || v.Undecrypted != 3 {
			t.Errorf("verify reports %+v (%v)", v, err)
		}
		if _, err := a.Point(t.Context(), ids.UserSpace, 0); !errors.Is(err, want) {
			t.Errorf("a restore returns %v, want %v", err, want)
		}
	}
	if p, err := c.a.PruneAt(t.Context(), time.Now().Add(time.Second), 0, true); err != nil || len(p.Backups) != 2 {
		t.Errorf("prune drops %v, want the first chain (%v)", p.Backups, err)
	}
}

// TestChainOutlivesSecret continues one chain after the upgrade from 0.9.0 is finished, and after the secret is lost.
func TestChainOutlivesSecret(t *testing.T) {
	c, o, id := withNames(t)
	upgrading := o
	upgrading.MaySeal = func(context.Context) (bool, error) { return false, nil }
	last := save(t, c.a, upgrading)
	if last.Format != format || c.settings[SecretSetting] != nil {
		t.Errorf("during the upgrade, the manifest has the format %d, or the cluster has a secret", last.Format)
	}
	for range 2 {
		delete(c.settings, SecretSetting)
		c.write(5)
		m := save(t, c.a, o)
		if m.Format != sealedFormat || m.Base != last.Revision {
			t.Errorf("the manifest has the format %d and the base %d, want a sealed increment", m.Format, m.Base)
		}
		if m.Settings.Digest == last.Settings.Digest {
			t.Error("the digest of the settings does not depend on the secret")
		}
		if again := save(t, c.a, o); again.ref() != m.ref() {
			t.Error("there is a new backup although nothing has changed")
		}
		c.wantRestores(t, New(c.a.store, id))
		last = m
	}
}

func TestSealedGaps(t *testing.T) {
	c, o, id := withNames(t)
	m := save(t, c.a, o)
	m.Gaps = &Gaps{Keys: []KeySpan{{Start: privateKey, End: ids.UserSpace.End}}}
	stored, err := m.sealed(secret("s").key(m.Token))
	if err != nil {
		t.Fatal(err)
	}
	if text := stored.Gaps.String(); !strings.Contains(text, "--identity") || !stored.mayHaveMoreThan(m) {
		t.Errorf("a locked manifest lacks %s, or counts as no better than another", text)
	}
	if err := stored.unsealAsRecipient([]age.Identity{id}); err != nil || !reflect.DeepEqual(stored.Gaps, m.Gaps) {
		t.Errorf("the recipient sees the gaps %v, want %v (%v)", stored.Gaps, m.Gaps, err)
	}
}

package archive

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// released returns a full backup and an increment that release 9a48ee3 wrote, and the keys of its cluster.
func released(t *testing.T) (_ files, keys string) {
	t.Helper()
	dir, err := filepath.Abs(filepath.Join("testdata", "9a48ee3"))
	if err != nil {
		t.Fatal(err)
	}
	a, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	want, err := os.ReadFile(dir + ".keys")
	if err != nil {
		t.Fatal(err)
	}
	return filesOf(t, a), string(want)
}

func latestKeys(ctx context.Context, a *Archive) (string, error) {
	p, err := a.Point(ctx, ids.UserSpace, 0)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	err = a.History(ctx, p, ids.UserSpace, p.Revision, func(ev *kvevent.Event) bool {
		if !ev.Tombstone {
			fmt.Fprintf(&b, "%x rev=%d lease=%d crc=%08x\n",
				ids.EtcdKey(ev.Key), int64(ev.Rev), ev.Lease, crc32.ChecksumIEEE(ev.Value))
		}
		return true
	})
	return b.String(), err
}

func TestLegacyChainRestores(t *testing.T) {
	f, want := released(t)
	a := f.open()
	if got, err := latestKeys(t.Context(), a); err != nil || got != want {
		t.Errorf("got\n%swant\n%s%v", got, want, err)
	}
	if v, err := a.Verify(t.Context(), nil); err != nil || len(v.Problems) > 0 || v.Backups != 2 {
		t.Errorf("verify: %+v, %v", v, err)
	}
	p, err := a.Point(t.Context(), ids.UserSpace, 0)
	if err != nil {
		t.Fatal(err)
	}
	if auth, err := a.AuthAt(t.Context(), p); err != nil || !auth.Enabled || len(auth.Users) != 2 {
		t.Errorf("users: %+v, %v", auth, err)
	}
	if _, saved, err := a.SettingsAt(t.Context(), p); saved || err != nil {
		t.Errorf("settings are reported as saved: %v", err)
	}
}

// TestLegacyManifestFlipped flips a bit in each byte of manifests that have no checksum.
func TestLegacyManifestFlipped(t *testing.T) {
	longtest.Skip(t)
	f, want := released(t)
	seed := firstSeed(t)
	for name, data := range f {
		if !strings.HasPrefix(name, manifestsDir) {
			continue
		}
		for i := range data {
			changed := maps.Clone(f)
			changed[name] = slices.Clone(data)
			changed[name][i] ^= 1 << ((seed + uint64(i)) % 8)
			if got, err := latestKeys(t.Context(), changed.open()); err == nil && got != want {
				t.Fatalf("seed %d: other keys from %s", seed, changed[name])
			}
		}
	}
}

// asLegacy rewrites a manifest as release 9a48ee3 does when users change: without the fields it does not know.
func asLegacy(t *testing.T, a *Archive, m *Manifest) {
	t.Helper()
	old := Manifest{
		Format: m.Format, Cluster: m.Cluster, Revision: m.Revision, Base: m.Base, Time: m.Time,
		Moments: m.Moments, Leases: m.Leases, Users: m.Users, Pieces: m.Pieces,
	}
	data, err := json.Marshal(&old)
	if err != nil {
		t.Fatal(err)
	}
	overwrite(t, a, m.ref().name(manifestsDir), func([]byte) []byte { return data })
}

// TestMixedReleases follows a chain that an earlier release continues during a rolling upgrade.
func TestMixedReleases(t *testing.T) {
	c, a := inMemory()
	c.write(2)
	if m := save(t, a, c.options()); m.Format != 1 || !filesOf(t, a).has("manifests/00000000000003-0.json") {
		t.Error("an earlier release cannot read the backup")
	}
	c.write(2)
	c.moments = []Moment{{Time: time.Now().Add(-time.Second).UTC(), Revision: c.at}}
	second := save(t, a, c.options())
	if len(second.Moments) != 1 {
		t.Fatalf("points in time: %v", second.Moments)
	}
	c.auth++
	save(t, a, c.options())
	asLegacy(t, a, second)
	c.wantRestores(t, a)
	c.write(2)
	asLegacy(t, a, save(t, a, c.options()))
	c.wantRestores(t, a)

	rebuilt := newCluster(2, a)
	rebuilt.write(20)
	if _, err := a.Run(t.Context(), rebuilt.options()); !isNotOurs(err) {
		t.Errorf("a rebuilt cluster after a legacy backup: %v", err)
	}
	c.write(1)
	if m := save(t, a, c.options()); m.Base != 0 {
		t.Error("an increment builds on a backup whose history is unproven")
	}
	c.wantRestores(t, a)
}

func (f files) has(name string) bool { return f[name] != nil }

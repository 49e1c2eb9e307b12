package archive

import (
	"errors"
	"slices"
	"testing"
)

// TestRecoveryFromCorruption: after Verify has found a corrupt file or manifest anywhere in a long chain, the
// next scheduled backup is full although no key has changed, and only the old chain is reported as affected.
func TestRecoveryFromCorruption(t *testing.T) {
	c, intact := inMemory()
	var all []*Manifest
	for range 3 * scrubBackups {
		c.write(1)
		all = append(all, save(t, intact, c.options()))
	}
	for _, bad := range []int{0, 1, 2, len(all) - 3, len(all) - 1} {
		for _, name := range []string{all[bad].files()[0].name, all[bad].ref().name(manifestsDir)} {
			d := c.copy(uint64(bad))
			d.a = filesOf(t, intact).open()
			if err := d.a.putJSON(t.Context(), name, owner{}); err != nil {
				t.Fatal(err)
			}
			verify := func(want bool) {
				t.Helper()
				v, err := d.a.Verify(t.Context(), nil)
				if err != nil || len(v.Problems) == 0 || v.NewestIntact != want {
					t.Fatalf("%s: want problems and NewestIntact %v, got %+v, %v", name, want, v, err)
				}
			}
			verify(false)
			o := d.options()
			o.Scheduled = true
			if m := save(t, d.a, o); m.Base != 0 {
				t.Fatalf("%s: the chain was continued", name)
			}
			d.write(1)
			save(t, d.a, o) // its base has the same revision as the end of the old chain
			verify(true)

			refs, err1 := d.a.Backups(t.Context())
			corrupt, err2 := d.a.Corrupt(t.Context())
			got, err3 := d.a.Dependents(t.Context(), refs, corrupt)
			want := make([]bool, len(all)+2)
			for i := bad + 1; i < len(all); i++ {
				want[i] = true
			}
			if err := errors.Join(err1, err2, err3); err != nil || !slices.Equal(got, want) {
				t.Errorf("%s: dependents %v, %v", name, got, err)
			}
		}
	}
}

func TestCheckOwner(t *testing.T) {
	c, a := inMemory()
	id := c.options().ClusterID
	ownDisks, otherDisks := []uint64{c.disk}, []uint64{c.disk + 1}
	if err := a.CheckOwner(t.Context(), id+1, ownDisks, nil); err != nil {
		t.Errorf("an empty location: %v", err)
	}
	c.write(1)
	settings := map[string][]byte{tokenSettingPrefix + "x": []byte("other " + save(t, a, c.options()).Token)}
	for range 2 {
		if err := a.CheckOwner(t.Context(), id, otherDisks, settings); err != nil {
			t.Errorf("a cluster with the record of the backup: %v", err)
		}
		if err := a.CheckOwner(t.Context(), id+1, ownDisks, nil); !errors.As(err, new(*NotOursError)) {
			t.Errorf("another cluster: %v", err)
		}
		if err := a.CheckOwner(t.Context(), id+1, nil, nil); !errors.As(err, new(*NotOursError)) {
			t.Errorf("another cluster, before its nodes have registered: %v", err)
		}
		if err := a.CheckOwner(t.Context(), id, ownDisks, nil); err != nil {
			t.Errorf("the owner after a rollback, without the record: %v", err)
		}
		if err := a.CheckOwner(t.Context(), id, otherDisks, nil); !errors.As(err, new(*NotOursError)) {
			t.Errorf("a restored cluster with the same ID: %v", err)
		}
		remove(t, a, ownerName)
	}
}

// TestCheckOwnerWithCorruptManifest checks that the prediction skips a corrupt manifest, as the next backup will.
func TestCheckOwnerWithCorruptManifest(t *testing.T) {
	c, a := inMemory()
	c.write(1)
	save(t, a, c.options())
	c.write(1)
	newest := save(t, a, c.options())
	if err := a.putJSON(t.Context(), newest.ref().name(manifestsDir), owner{}); err != nil {
		t.Fatal(err)
	}
	id := c.options().ClusterID
	if err := a.CheckOwner(t.Context(), id, []uint64{c.disk}, nil); err != nil {
		t.Errorf("the owner: %v", err)
	}
	if err := a.CheckOwner(t.Context(), id, []uint64{c.disk + 1}, nil); !errors.As(err, new(*NotOursError)) {
		t.Errorf("a restored cluster with the same ID: %v", err)
	}
}

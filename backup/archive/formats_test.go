package archive

import (
	"testing"
	"time"

	"filippo.io/age"
)

// markAsOldRelease marks a sealed backup as `backup verify` of 0.9.0 does.
func markAsOldRelease(t *testing.T, a *Archive, m *Manifest) {
	const cause = "unsupported format 3: this release reads formats up to 1; use a newer release"
	a.setMark(t.Context(), m.ref(), mark{Problem: m.ref().name(manifestsDir) + ": " + cause})
}

func wantNoMarks(t *testing.T, a *Archive) {
	t.Helper()
	if marked, err := a.refs(t.Context(), corruptDir); err != nil || len(marked) > 0 {
		t.Errorf("the backups %v are marked (%v)", marked, err)
	}
}

func TestMarksForSealedFormatAreIgnored(t *testing.T) {
	c, a := inMemory()
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	o := c.options(identity)
	o.Full = true
	for range 2 {
		c.write(3)
		markAsOldRelease(t, a, save(t, a, o))
	}
	if corrupt, err := a.Corrupt(t.Context()); err != nil || len(corrupt) > 0 {
		t.Errorf("the backups %v count as corrupt (%v)", corrupt, err)
	}
	c.write(3)
	o.Full = false
	if m := save(t, a, o); m.Base == 0 {
		t.Error("the next backup is full")
	}
	pruned, err := a.PruneAt(t.Context(), time.Now().Add(time.Hour), 0, true)
	if err != nil || len(pruned.Backups) != 1 {
		t.Errorf("pruning drops %v, want the first backup (%v)", pruned.Backups, err)
	}
	if _, err := a.Verify(t.Context(), nil); err != nil { // without an identity
		t.Fatal(err)
	}
	wantNoMarks(t, a)
}

func TestNewerFormatIsNotMarked(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	m := save(t, a, c.options())
	m.Format = sealedFormat + 1
	if err := a.putJSON(t.Context(), m.ref().name(manifestsDir), m); err != nil {
		t.Fatal(err)
	}
	if v, err := a.Verify(t.Context(), nil); err != nil || len(v.Problems) != 1 {
		t.Errorf("got the problems %v, want the format (%v)", v.Problems, err)
	}
	wantNoMarks(t, a)
}

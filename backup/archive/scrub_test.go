package archive

import (
	"maps"
	"testing"
)

// TestScrubOfLongChain: a requested backup notices a missing piece wherever it is in the chain, and a
// scheduled one at least in the full backup.
func TestScrubOfLongChain(t *testing.T) {
	c, a := inMemory()
	var pieces []string
	for range 3 * scrubBackups {
		c.write(1)
		for _, f := range save(t, a, c.options()).files() {
			pieces = append(pieces, f.name)
		}
	}
	intact := filesOf(t, a)
	for i := 0; i < len(pieces); i += 5 {
		damaged := maps.Clone(intact)
		delete(damaged, pieces[i])
		d := c.copy(uint64(i))
		d.a = damaged.open()
		o := d.options()
		o.Scheduled = i == 0
		if m := save(t, d.a, o); m.Base != 0 {
			t.Errorf("the chain was continued without %s", pieces[i])
		}
	}
}

func TestMissingManifests(t *testing.T) {
	c, a := inMemory()
	var all []*Manifest
	for range 4 {
		c.write(1)
		all = append(all, save(t, a, c.options()))
	}
	for want, lost := range []*Manifest{nil, all[3], all[0]} {
		if lost != nil {
			remove(t, a, lost.ref().name(manifestsDir))
		}
		if got, err := a.Missing(t.Context()); err != nil || len(got) != want {
			t.Errorf("want %d problems, got %v, %v", want, got, err)
		}
	}
}

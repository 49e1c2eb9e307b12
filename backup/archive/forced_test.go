package archive

import "testing"

// TestLastWriteIgnoresUnusedRevisions: a failover skips revisions, which a forced cluster must not take for lost writes.
func TestLastWriteIgnoresUnusedRevisions(t *testing.T) {
	c, a := inMemory()
	c.write(3)
	written := c.at
	for range 2 {
		c.at += 100
		if m := save(t, a, c.options()); m.Revision != c.at || m.lastWrite() != written {
			t.Errorf("the backup of revision %d has its last write at %d, want %d", m.Revision, m.lastWrite(), written)
		}
	}
}

package servercmd

import (
	"strings"
	"testing"
)

// TestRevisionModeWithDuration: etcd starts with these flags and never compacts.
func TestRevisionModeWithDuration(t *testing.T) {
	o, w := mustParse(t, []string{"--auto-compaction-mode=revision", "--auto-compaction-retention=1h"})
	if o.cfg.AutoCompaction.Period != 0 || o.cfg.AutoCompaction.Revisions != 0 || len(w) != 1 || !strings.Contains(w[0], "nothing is compacted") {
		t.Errorf("%+v, warnings %q", o.cfg.AutoCompaction, w)
	}
}

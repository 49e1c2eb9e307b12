package servercmd

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/spf13/pflag"
)

// compactionFlags are the --auto-compaction-* flags of server and dev.
type compactionFlags struct{ mode, retention string }

func (f *compactionFlags) register(fs *pflag.FlagSet) {
	fs.StringVar(&f.retention, "auto-compaction-retention", "0",
		"history to retain: hours or a duration such as 30m in periodic mode, a revision count in revision mode (0: no auto-compaction); "+
			"pontoon cluster retention overrides it")
	fs.StringVar(&f.mode, "auto-compaction-mode", node.CompactPeriodic,
		"unit of --auto-compaction-retention: periodic (time) or revision")
}

// ignoreDuration turns compaction off if the mode is revision and the retention is a duration, and then returns a
// warning. etcd takes the nanoseconds for a number of revisions, which it never reaches.
func (f *compactionFlags) ignoreDuration() (warning string) {
	d, err := time.ParseDuration(f.retention)
	isDuration := err == nil && f.retention != "0" && d >= 0
	if f.mode != node.CompactRevision || !isDuration {
		return ""
	}
	warning = fmt.Sprintf("--auto-compaction-retention: %s is a duration, but the mode is revision, "+
		"so nothing is compacted: set a number of revisions, or --auto-compaction-mode=periodic", f.retention)
	f.retention = "0"
	return warning
}

func (f *compactionFlags) parse() (node.AutoCompaction, error) {
	return node.ParseAutoCompaction(f.mode, f.retention)
}

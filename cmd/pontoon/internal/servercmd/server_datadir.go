package servercmd

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// chooseDataDir sets the data directory if no flag does. etcd's default is used unless Pontoon's has data, or the
// operator has asked for an import into a new directory.
func (o *serverOptions) chooseDataDir(warnings []string) ([]string, error) {
	ours, etcds := node.Config{DataDir: o.cfg.Name + ".pontoon"}, node.Config{DataDir: o.cfg.Name + ".etcd"}
	o.cfg.DataDir = ours.DataDir
	member := etcddir.In(etcds.DataDir, "")
	inside, _ := os.ReadDir(member.Member)
	if o.imports.offline || o.imports.file != "" || len(inside) == 0 && !etcds.HasData() {
		return warnings, nil
	}
	if !ours.HasData() {
		o.cfg.DataDir = etcds.DataDir
		return warnings, nil
	}
	// Each start of a node rewrites its lock file. A database from before the last one was imported, or left behind.
	started, _ := os.Stat(filepath.Join(ours.EngineDir(), "LOCK"))
	if db, err := os.Stat(member.DB()); etcds.HasData() || err == nil && started != nil && db.ModTime().After(started.ModTime()) {
		return nil, fmt.Errorf("both %s and %s have data, and either may be the current one: choose one with --data-dir",
			ours.DataDir, etcds.DataDir)
	}
	return append(warnings, fmt.Sprintf("using %s and not the older %s: set --data-dir to choose", ours.DataDir, etcds.DataDir)), nil
}

// checkTrimmedDataDir fails if trimming --data-dir or --name would leave data behind, and start an empty node instead. etcd
// takes both literally, so its directory has any quotes or carriage return in its name.
func (o *serverOptions) checkTrimmedDataDir() error {
	flag, suffixes := "data-dir", []string{""}
	if o.cfg.DataDir == "" {
		flag, suffixes = "name", []string{".pontoon", ".etcd"}
	}
	v := o.flags.Lookup(flag).Value.(*tidyValue)
	if v.given == v.taken {
		return nil
	}
	for _, suffix := range suffixes {
		if inside, _ := os.ReadDir(v.given + suffix); len(inside) > 0 {
			return fmt.Errorf("--%s is read as %q, but the directory %q has data: rename it to %q",
				flag, v.taken, v.given+suffix, v.taken+suffix)
		}
	}
	return nil
}

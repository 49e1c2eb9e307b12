package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/spf13/pflag"
)

// pastOptions say what to take of backups. They are flags of `pontoon import` alone. The zero value is the
// last backup.
type pastOptions struct {
	at            string
	revision      int64
	keepRevisions bool
	identity      string
}

func (o *pastOptions) register(fs *pflag.FlagSet) {
	fs.StringVar(&o.at, "at", "",
		"with backups: the moment, such as 21:30 or \"2026-12-18 21:30\" (default: the last backup)")
	fs.Int64Var(&o.revision, "revision", 0, "with backups: the revision, instead of --at")
	fs.BoolVar(&o.keepRevisions, "keep-revisions", false,
		"with backups: go on with the revisions of the last one, even if clients have seen later ones")
	fs.StringVar(&o.identity, "identity", "", "with backups: file with your age identity, to decrypt them")
}

// isArchive reports whether an import is from backups, and not from a file of etcd.
func isArchive(path string) bool {
	if strings.Contains(path, "://") {
		return true
	}
	_, err := os.Stat(filepath.Join(path, "manifests"))
	return err == nil
}

// openPast opens backups for an import. The text describes what is taken.
func openPast(ctx context.Context, o *importOptions) (restore.Source, string, error) {
	a, err := openArchive(o.file, o.past.identity)
	if err != nil {
		return nil, "", err
	}
	p, taken, err := findPoint(ctx, a, ids.UserSpace, o.past.at, o.past.revision)
	if err != nil {
		return nil, "", err
	}
	bump := ids.Revision(archive.BumpDefault)
	if o.BumpRevision > 0 {
		bump = ids.Revision(o.BumpRevision)
	}
	if o.past.keepRevisions {
		bump = 0
	}
	var auth etcdfile.Auth
	if !o.WithoutAuth {
		if auth, err = a.AuthAt(ctx, p); err != nil {
			return nil, "", fmt.Errorf("users and roles: %w (--without-auth leaves them out)", err)
		}
	}
	h, err := a.Restore(ctx, p, bump, auth)
	return h, fmt.Sprintf("%s: revision %d, %s\n%s", o.file, p.Revision, sizeText(uint64(p.Bytes)), taken), err
}

package servercmd

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

// etcdSource is a snapshot file, or the directory of a stopped etcd member, with the import's options applied.
type etcdSource struct {
	restore.Source
	io.Closer
	header  restore.Header
	content *etcdfile.Content
	text    string // describes it
	v2      string // describes the keys of the v2 API in a directory, if it has any
}

// Header implements restore.Source.
func (e *etcdSource) Header() restore.Header { return e.header }

func openEtcd(ctx context.Context, o *serverOptions, tell func(cli.Stage)) (*etcdSource, error) {
	opt := o.imports.EtcdOptions
	opt.WithoutSettings = o.imports.past.withoutSettings
	opt.Progress = func(done, total int64) { tell(cli.Stage{Share: share(done, total), Text: "checksum"}) }
	describe := func(path string, c *etcdfile.Content, last any) string {
		kind := strings.TrimSpace("etcd " + c.Release)
		if c.Applied == 0 && strings.HasPrefix(etcdfile.StorageVersion, c.Release+".") {
			kind = "Pontoon snapshot" // it has etcd's format, but no Raft index
		}
		return fmt.Sprintf("%s: %s, revisions %d to %d", path, kind, c.First, last)
	}
	paths, isDir := etcddir.Find(o.imports.file, o.cfg.EtcdWALDir)
	if !isDir {
		f, err := restore.OpenEtcd(ctx, o.imports.file, opt)
		if err != nil {
			return nil, err
		}
		text := describe(f.Path, f.Content, f.Content.Last)
		if f.Summed {
			text += ", SHA-256 verified"
		}
		return &etcdSource{f, f, f.Header(), f.Content, text, ""}, nil
	}
	d, err := etcddir.Open(ctx, paths, opt.Progress)
	if err != nil {
		return nil, err
	}
	last := d.Header().Revision
	h, err := opt.Apply(d.Header())
	if err == nil && last == 1 {
		err = fmt.Errorf("%s: this etcd has never been written to: choose another source, or start without an import", d.DB())
	}
	if err != nil {
		_ = d.Close() // it was only read
		return nil, err
	}
	return &etcdSource{d, d, h, d.Content, describe(d.DB(), d.Content, last), d.V2}, nil
}

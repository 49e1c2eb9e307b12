package servercmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestEtcdsDefaultDataDir(t *testing.T) {
	const db, ours, migrated = "n1.etcd/member/snap/db", "n1.pontoon/data/LOCK", "n1.etcd/data/LOCK"
	for _, c := range []struct {
		files []string // from old to new
		flag  string
		want  string
	}{
		{files: []string{db}, want: "n1.etcd"},
		{files: []string{migrated}, want: "n1.etcd"},
		{files: []string{db}, flag: "--import=n1.etcd", want: "n1.pontoon"},
		{files: []string{db, ours}, want: "n1.pontoon"},
		{files: []string{ours, db}, want: "choose one with --data-dir"},
		{files: []string{db, migrated, ours}, want: "choose one with --data-dir"},
	} {
		t.Chdir(t.TempDir())
		for i, name := range c.files {
			at := time.Unix(int64(1e9+i), 0)
			if os.MkdirAll(filepath.Dir(name), 0o700) != nil || os.WriteFile(name, nil, 0o600) != nil || os.Chtimes(name, at, at) != nil {
				t.Fatal(name)
			}
		}
		o, _, err := parse(t, strings.Fields("--name=n1 "+c.flag))
		if err == nil && o.cfg.DataDir != c.want || err != nil && !strings.HasSuffix(err.Error(), c.want) {
			t.Errorf("%q %s: %v; want %s", c.files, c.flag, err, c.want)
		}
	}
}

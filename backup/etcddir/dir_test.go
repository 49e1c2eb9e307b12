package etcddir

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"go.etcd.io/etcd/api/v3/authpb"
)

// earlyDB is a copy of a member's database from several hundred requests before its end.
const earlyDB = "early.db"

func unpack(t *testing.T, file string) (dir string) {
	t.Helper()
	data, err := os.ReadFile(file)
	must(t)(nil, err)
	z, err := gzip.NewReader(bytes.NewReader(data))
	must(t)(nil, err)
	dir = t.TempDir()
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		must(t)(nil, err)
		if path := filepath.Join(dir, h.Name); h.Typeflag == tar.TypeReg {
			data, err := io.ReadAll(r)
			must(t)(nil, errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)))
		}
	}
}

func mustOpen(t *testing.T, p Paths) *Dir {
	t.Helper()
	d, err := Open(t.Context(), p, nil)
	must(t)(nil, err)
	t.Cleanup(func() { _ = d.Close() })
	return d
}

// visible prints what clients can read: the keys at the compaction floor, and all later versions.
func visible(t *testing.T, d *Dir) (lines []string) {
	base := map[string]string{}
	must(t)(nil, d.Versions(t.Context(), func(v *restore.Version) error {
		line := fmt.Sprintf("%s %+v", v.Key, v.Version)
		switch {
		case v.Mod > d.Header().Floor:
			lines = append(lines, line)
		case v.Tombstone:
			delete(base, string(v.Key))
		default:
			base[string(v.Key)] = line
		}
		return nil
	}))
	return append(lines, fmt.Sprint(base))
}

// checkReplay compares etcd's own database with an early copy of it plus the log.
func checkReplay(t *testing.T, dir string) {
	t.Helper()
	p := In(dir, "")
	want := mustOpen(t, p)
	must(t)(nil, os.Rename(filepath.Join(dir, earlyDB), p.DB()))
	got := mustOpen(t, p)
	if got.Replayed < want.Replayed+300 || !got.Header().Auth.Enabled {
		t.Fatalf("only %d entries were replayed", got.Replayed)
	}
	wantLines, gotLines := visible(t, want), visible(t, got)
	for i := range min(len(wantLines), len(gotLines)) {
		if wantLines[i] != gotLines[i] {
			t.Fatalf("version %d is\n%s, and in etcd\n%s", i, gotLines[i], wantLines[i])
		}
	}
	g, w := got.Header(), want.Header()
	g.ID, g.Bytes = w.ID, w.Bytes // etcd has removed compacted versions
	g.Auth.Roles, w.Auth.Roles = sortedPermissions(t, g.Auth), sortedPermissions(t, w.Auth)
	if len(gotLines) != len(wantLines) || !reflect.DeepEqual(g, w) || !reflect.DeepEqual(got.Members, want.Members) {
		t.Errorf("%d versions, %+v, %+v;\netcd has %d, %+v, %+v", len(gotLines), g, got.Members, len(wantLines), w, want.Members)
	}
}

// sortedPermissions returns the roles with a defined order of the permissions that start at the same key.
func sortedPermissions(t *testing.T, a etcdfile.Auth) (out []etcdfile.Record) {
	_, roles, err := parseUsers(a)
	must(t)(nil, err)
	for _, r := range roles {
		slices.SortFunc(r.KeyPermission, func(a, b *authpb.Permission) int {
			return cmp.Or(bytes.Compare(a.Key, b.Key), bytes.Compare(a.RangeEnd, b.RangeEnd))
		})
		out, err = appendRecord(out, string(r.Name), r)
		must(t)(nil, err)
	}
	return out
}

// TestReplay uses directories that TestReplayLive has saved.
func TestReplay(t *testing.T) {
	for _, release := range []string{"3.4", "3.5", "3.7"} {
		t.Run(release, func(t *testing.T) { checkReplay(t, unpack(t, "testdata/"+release+".tgz")) })
	}
}

func TestKilled(t *testing.T) {
	for _, release := range []string{"3.4", "3.5", "3.6"} {
		d := mustOpen(t, In(unpack(t, "../restore/testdata/"+release+"-killed.tgz"), ""))
		if d.Header().Revision <= d.Applied() || d.Restored || len(d.Members) != 1 || d.Members[0].ID != d.Self ||
			d.Members[0].Name == "" {
			t.Errorf("%s: revision %d, %d in the database; %+v", release, d.Header().Revision, d.Applied(), d.Members)
		}
	}
}

func TestDamagedLog(t *testing.T) {
	dir := unpack(t, "testdata/3.7.tgz")
	p := In(dir, "")
	must(t)(nil, os.Rename(filepath.Join(dir, earlyDB), p.DB()))
	whole := mustOpen(t, p)
	segments, _ := filepath.Glob(filepath.Join(p.Member, "wal", "*.wal"))
	log, err := os.ReadFile(segments[0])
	must(t)(nil, err)
	end := len(bytes.TrimRight(log, "\x00"))
	cut := (end - 2000) &^ 511
	for name, torn := range map[string][]byte{"truncated": log[:cut], "zeroed": append(slices.Clone(log[:cut]), make([]byte, 4096)...)} {
		must(t)(nil, os.WriteFile(segments[0], torn, 0o600))
		if d := mustOpen(t, p); d.Index >= whole.Index || d.Index < whole.Index-100 {
			t.Errorf("%s: the log ends at %d of %d", name, d.Index, whole.Index)
		}
	}
	log[bytes.LastIndex(log[:cut], []byte("k1"))] = 'x'
	must(t)(nil, os.WriteFile(segments[0], log, 0o600))
	if _, err := Open(t.Context(), p, nil); err == nil || !strings.Contains(err.Error(), "corrupt WAL") {
		t.Errorf("a changed key: %v", err)
	}
}

func TestSeparateWAL(t *testing.T) {
	dir := unpack(t, "testdata/3.4.tgz")
	want, wal := mustOpen(t, In(dir, "")).Header().ID, filepath.Join(dir, "elsewhere")
	must(t)(nil, os.Rename(filepath.Join(dir, "member", "wal"), wal))
	if _, err := Open(t.Context(), In(dir, ""), nil); err == nil || !strings.Contains(err.Error(), "--wal-dir") {
		t.Errorf("without the flag: %v", err)
	}
	if mustOpen(t, In(dir, wal)).Header().ID != want {
		t.Error("the state differs")
	}
}

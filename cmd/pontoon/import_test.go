package main

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// etcdSnapshot writes a snapshot file of etcd 3.6. backup/restore/testdata/make.sh says what is in it.
func etcdSnapshot(t *testing.T) (path string) {
	t.Helper()
	in, err := os.Open(filepath.Join("..", "..", "backup", "restore", "testdata", "3.6.db.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = in.Close() }()
	z, err := gzip.NewReader(in)
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "backup.db")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestImportCommand imports a file for one node of three, and tries what cannot work.
func TestImportCommand(t *testing.T) {
	file, dir := etcdSnapshot(t), filepath.Join(t.TempDir(), "n2")
	const nodes = "n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380"
	try := func(want string, code int, args ...string) {
		t.Helper()
		var out strings.Builder
		args = append([]string{"import"}, args...)
		got := run(args, strings.NewReader(""), &out, &out)
		if got != code || !strings.Contains(out.String(), want) {
			t.Errorf("%q: exit code %d, not %d with %q:\n%s", args, got, code, want, out.String())
		}
	}
	on := []string{file, "--data-dir", dir, "--name", "n2", "--initial-cluster", nodes}
	with := func(more ...string) []string { return append(on[:len(on):len(on)], more...) }
	try("expected one argument", 2, "--data-dir", dir)
	try("does not list this node", 2, file, "--data-dir", dir, "--initial-cluster", nodes)
	try("--mark-compacted must be used together", 1, with("--bump-revision", "100")...)
	try("no such file", 1, append([]string{"nowhere.db"}, on[1:]...)...)
	if _, err := os.Stat(dir); err == nil {
		t.Error("a refused import leaves a directory")
	}
	try("4 keys, 10 versions, 1 lease, 1 range; the next revision is 12", 0, on...)
	try("already has data", 1, on...)
}

// TestSnapshotFileCommands has the values of `etcdutl snapshot status` for the same file.
func TestSnapshotFileCommands(t *testing.T) {
	file := etcdSnapshot(t)
	try := func(want string, code int, args ...string) {
		t.Helper()
		var out strings.Builder
		got := run(append([]string{"snapshot"}, args...), strings.NewReader(""), &out, &out)
		if got != code || !strings.Contains(strings.Join(strings.Fields(out.String()), ""), want) {
			t.Errorf("%q: exit code %d, not %d with %q:\n%s", args, got, code, want, out.String())
		}
	}
	try(`{"hash":3126016863,"revision":11,"totalKey":4,"totalSize":20480,"version":"3.6.0"}`, 0, "status", file, "-w", "json")
	try("thenextrevisionis112", 0, "restore", file, "--data-dir", t.TempDir(), "--bump-revision=100", "--mark-compacted")
	try("therevisionwillskipto", 0, "restore", file, "--data-dir", t.TempDir(), "--bump-revision=1000000000", "--mark-compacted")
	try("withetcdutlnow,pass--bump-revision", 0, "status", file)
	try("etcd3.6,revisions", 0, "restore", file, "--data-dir", t.TempDir())
	try("Thenstarteachwithpontoonserver", 0, "restore", file, "--data-dir", t.TempDir())
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)-1]++
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
	try("checksummismatch", 1, "status", file)
}

package restore

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// The files in testdata were written by these releases of etcd. testdata/make.sh has the requests.
var releases = []string{"3.4", "3.5", "3.6"}

// unzip writes a file of testdata to a new path.
func unzip(t *testing.T, name string) (path string) {
	t.Helper()
	data := gunzip(t, name+".db.gz")
	path = filepath.Join(t.TempDir(), "backup.db")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func gunzip(t *testing.T, name string) []byte {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	z, err := gzip.NewReader(bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// untar unpacks a data directory of testdata.
func untar(t *testing.T, name string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for r := tar.NewReader(bytes.NewReader(gunzip(t, name+".tgz"))); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, filepath.FromSlash(h.Name))
		if h.Typeflag == tar.TypeDir {
			continue
		}
		data, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		if err = os.MkdirAll(filepath.Dir(path), 0o700); err == nil {
			err = os.WriteFile(path, data, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// contents prints the keys at a revision as "key=value create/mod/version" and marks those with a lease.
func contents(t *testing.T, e *storage.Engine, at ids.Revision) string {
	t.Helper()
	view := e.View()
	defer view.Close()
	var out []string
	err := view.Scan(ids.UserSpace, at, storage.ScanOptions{}, func(key []byte, v *storage.Version) bool {
		mark := ""
		if v.Lease != 0 {
			mark = "*"
		}
		line := fmt.Sprintf("%s=%s %d/%d/%d%s", ids.EtcdKey(key), v.Value, v.Create, v.Mod, v.Version, mark)
		out = append(out, line)
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(out, ", ")
}

// The keys that make.sh leaves, now and at revision 9.
const (
	keysNow  = "/dir/k1=last 2/11/3, /leased=x 9/9/1*, /txn/a=1 10/10/1, /txn/b=2 10/10/1"
	keysThen = "/dir/k0=v6 4/7/2, /dir/k1=v4 2/5/2, /leased=x 9/9/1*"
)

func restoreEtcd(t *testing.T, path string, opt EtcdOptions) (*Etcd, *storage.Engine) {
	t.Helper()
	from, err := OpenEtcd(t.Context(), path, opt)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = from.Close() })
	fs := vfs.NewMem()
	mustRun(t, options(fs, from))
	return from, open(t, fs)
}

// TestReleases restores what etcd 3.4 to 3.6 have written. Files of 3.7 are made by the tests in e2e/peers.
func TestReleases(t *testing.T) {
	for _, release := range releases {
		for _, path := range []string{unzip(t, release), untar(t, release+"-stopped")} {
			from, e := restoreEtcd(t, path, EtcdOptions{})
			h := from.Header()
			if from.Content.Release != release || h.Revision != 11 || h.Floor != 6 ||
				len(h.Leases) != 1 || h.Leases[0].TTL != 3600 {
				t.Errorf("%s: %+v, %+v", path, from.Content, h)
			}
			if now := contents(t, e, 11); now != keysNow {
				t.Errorf("%s has %s", path, now)
			}
			if then := contents(t, e, 9); then != keysThen {
				t.Errorf("%s had %s at 9", path, then)
			}
		}
	}
}

// TestKilled refuses a member that was killed: its last put is in the log alone.
func TestKilled(t *testing.T) {
	for _, release := range releases {
		dir := untar(t, release+"-killed")
		for _, part := range []string{"", "member", "member/snap/db"} {
			path := filepath.Join(dir, filepath.FromSlash(part))
			_, err := OpenEtcd(t.Context(), path, EtcdOptions{SkipHashCheck: true})
			if err == nil || !strings.Contains(err.Error(), "not stopped cleanly") {
				t.Errorf("%s: %v", path, err)
			}
		}
	}
}

// small returns a snapshot file with n keys and buckets that change may change.
func small(t *testing.T, n int, change func([]etcdfile.Bucket)) (path string) {
	t.Helper()
	m := etcdfile.Meta{}
	buckets := m.Buckets()
	change(buckets)
	record := func(r ids.Revision) []byte {
		kv := etcdfile.KeyValue{Key: fmt.Append(nil, r), Create: r, Mod: r, Version: 1}
		return kv.Append(nil)
	}
	layout, err := etcdfile.Measure(buckets, func(add func(etcdfile.Revision, int) error) (err error) {
		for r := ids.Revision(2); r < ids.Revision(n+2) && err == nil; r++ {
			err = add(etcdfile.Revision{Main: r}, len(record(r)))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	err = layout.Write(&out, buckets, func(add func(etcdfile.Revision, []byte) error) (err error) {
		for r := ids.Revision(2); r < ids.Revision(n+2) && err == nil; r++ {
			err = add(etcdfile.Revision{Main: r}, record(r))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "small.db")
	if err := os.WriteFile(path, out.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestAuth takes over users, or leaves them out. The two are different histories.
func TestAuth(t *testing.T) {
	path := small(t, 3, func(buckets []etcdfile.Bucket) {
		for i, b := range buckets {
			switch b.Name {
			case "auth":
				b.Records[0].Value = []byte{1} // authEnabled
			case "authUsers":
				buckets[i].Records = []etcdfile.Record{{Key: []byte("root"), Value: []byte("?")}}
			}
		}
	})
	with, _ := restoreEtcd(t, path, EtcdOptions{})
	if a := with.Header().Auth; !a.Enabled || len(a.Users) != 1 || string(a.Users[0].Key) != "root" {
		t.Errorf("taken over: %+v", a)
	}
	without, e := restoreEtcd(t, path, EtcdOptions{WithoutAuth: true})
	if now := contents(t, e, 4); now != "2= 2/2/1, 3= 3/3/1, 4= 4/4/1" {
		t.Errorf("there is %s", now)
	}
	h := without.Header()
	if !without.Content.Auth.Enabled || !h.Auth.IsZero() || h.ID == with.Header().ID {
		t.Errorf("left out: %+v", h)
	}
}

// TestBump begins later than the file, without the past.
func TestBump(t *testing.T) {
	from, e := restoreEtcd(t, unzip(t, "3.6"), EtcdOptions{BumpRevision: 1000, MarkCompacted: true})
	if h := from.Header(); h.Revision != 1011 || h.Floor != 1011 {
		t.Errorf("%+v", h)
	}
	if now := contents(t, e, 1011); now != keysNow {
		t.Errorf("there is %s", now)
	}
	if _, err := OpenEtcd(t.Context(), from.Path, EtcdOptions{BumpRevision: 1000}); err == nil {
		t.Error("clients that know revision 12 of the old cluster would miss what happened since")
	}
}

// TestFloor wants the greater of two floors, if etcd was stopped during a compaction, and a revision that is
// not below it: the last changes may have been deletions that were compacted.
func TestFloor(t *testing.T) {
	from, err := OpenEtcd(t.Context(), unzip(t, "3.5"), EtcdOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	for _, c := range []struct{ finished, scheduled, last, floor, revision ids.Revision }{
		{0, 0, 0, 0, 1}, {5, 5, 11, 5, 11}, {5, 8, 11, 8, 11}, {20, 20, 11, 20, 20}, {5, 30, 11, 30, 30},
	} {
		from.Content.Finished, from.Content.Scheduled, from.Content.Last = c.finished, c.scheduled, c.last
		if err := from.setHeader(0, [32]byte{}, &EtcdOptions{}); err != nil {
			t.Fatal(err)
		}
		if h := from.Header(); h.Floor != c.floor || h.Revision != c.revision {
			t.Errorf("%+v: floor %d, revision %d", c, h.Floor, h.Revision)
		}
	}
}

// TestBadFiles names what is wrong with a file, and what to do.
func TestBadFiles(t *testing.T) {
	good := unzip(t, "3.6")
	whole, err := os.ReadFile(good)
	if err != nil {
		t.Fatal(err)
	}
	write := func(data []byte) string {
		path := filepath.Join(t.TempDir(), "bad.db")
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	other := bytes.Repeat([]byte("SQLite format 3\x00"), 1000)
	var compressed bytes.Buffer
	compressor := gzip.NewWriter(&compressed)
	_, _ = compressor.Write(whole) // a buffer does not fail
	_ = compressor.Close()
	unused := small(t, 0, func([]etcdfile.Bucket) {})
	flipped := bytes.Clone(whole)
	flipped[len(flipped)-100] ^= 1
	for name, c := range map[string]struct{ path, problem, remedy string }{
		"missing":          {"nowhere.db", "failed to open", "no such file"},
		"another database": {write(other), "not an etcd database", "snapshot save"},
		"gzip":             {write(compressed.Bytes()), "not an etcd database", "unpack it first"},
		"tar":              {write(append(make([]byte, 1024), whole...)), "not an etcd database", "unpack it first"},
		"empty file":       {write(nil), "not an etcd database", "snapshot save"},
		"truncated":        {write(whole[:len(whole)/2]), "truncated", "copy the file again"},
		"no checksum":      {write(whole[:len(whole)-32]), "no checksum", "--skip-hash-check"},
		"flipped bit":      {write(flipped), "checksum mismatch", "--skip-hash-check"},
		"an unused etcd":   {unused, "nothing was ever written", "without an import"},
		"a directory":      {t.TempDir(), "has no member/snap/db", "pass a snapshot file"},
	} {
		_, err := OpenEtcd(t.Context(), c.path, EtcdOptions{})
		for _, want := range []string{c.path, c.problem, c.remedy} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
	_, e := restoreEtcd(t, write(whole[:len(whole)-32]), EtcdOptions{SkipHashCheck: true})
	if now := contents(t, e, 11); now != keysNow {
		t.Errorf("without its checksum the file has %s", now)
	}
}

// TestOddRecords: `etcdutl snapshot restore --bump-revision` leaves an empty record, and etcd stores a compaction at 0.
func TestOddRecords(t *testing.T) {
	buckets := new(etcdfile.Meta).Buckets()
	for i, b := range buckets {
		if b.Name == "meta" {
			zero := etcdfile.Record{Key: []byte("scheduledCompactRev"), Value: etcdfile.Revision{}.Append(nil)}
			buckets[i].Records = append(b.Records, zero)
		}
	}
	kv := etcdfile.KeyValue{Key: []byte("k"), Create: 2, Mod: 2, Version: 1}
	versions := func(add func(etcdfile.Revision, []byte) error) error {
		return errors.Join(add(etcdfile.Revision{Main: 2}, kv.Append(nil)), add(etcdfile.Revision{Main: 1000}, nil))
	}
	layout, err := etcdfile.Measure(buckets, func(add func(etcdfile.Revision, int) error) error {
		return versions(func(r etcdfile.Revision, record []byte) error { return add(r, len(record)) })
	})
	var out bytes.Buffer
	path := filepath.Join(t.TempDir(), "odd.db")
	if err := errors.Join(err, layout.Write(&out, buckets, versions), os.WriteFile(path, out.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	from, e := restoreEtcd(t, path, EtcdOptions{})
	if h, keys := from.Header(), contents(t, e, 1000); h.Revision != 1000 || h.Floor != 0 || keys != "k= 2/2/1" {
		t.Errorf("%+v: %s", h, keys)
	}
}

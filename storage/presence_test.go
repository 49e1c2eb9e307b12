package storage

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestVanishedDirectory: an engine stops acknowledging writes that its next start would not find. It tolerates the
// removal of files that it has finished with.
func TestVanishedDirectory(t *testing.T) {
	remove := func(pattern string) func(string) error {
		return func(dir string) error {
			paths, err := filepath.Glob(filepath.Join(dir, pattern))
			for _, path := range paths {
				err = errors.Join(err, os.RemoveAll(path))
			}
			return err
		}
	}
	for name, harm := range map[string]func(dir string) error{
		"deleted": os.RemoveAll, "emptied": remove("*"), "no WAL": remove("*.log"), "no MANIFEST": remove("MANIFEST-*"),
		"unmounted": func(dir string) error { return errors.Join(os.Rename(dir, dir+".old"), os.Mkdir(dir, 0o700)) },
		"replaced": func(dir string) error {
			return errors.Join(os.Rename(dir, dir+".old"), os.CopyFS(dir, os.DirFS(dir+".old")))
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			dir, fatal := filepath.Join(t.TempDir(), "data"), make(chan error, 1)
			e, err := Open(Config{Dir: dir, CacheBytes: 1 << 20, MemTableBytes: 1 << 20, OnFatal: func(err error) { fatal <- err }})
			if err != nil {
				t.Fatal(err)
			}
			defer e.Close()
			for range 3 {
				err = errors.Join(err, e.SetNodeValue("k", nil), e.Flush())
				time.Sleep(2 * presenceEvery)
			}
			synctest.Wait()
			if err := errors.Join(err, e.Err(), harm(dir)); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			time.Sleep(2 * presenceEvery)
			if err := e.SetNodeValue("k", nil); len(fatal) == 0 || err == nil || !strings.Contains(err.Error(), "while in use") {
				t.Errorf("%s: %d fatal errors, and a write returns %v", name, len(fatal), err)
			}
		})
	}
}

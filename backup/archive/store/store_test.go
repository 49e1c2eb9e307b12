package store_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
)

// faultyServer is a store that speaks S3 and fails every n-th request: before it has done it, or after that.
type faultyServer struct {
	http.Handler
	every    atomic.Int64
	requests atomic.Int64
}

func (s *faultyServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n, every := s.requests.Add(1), s.every.Load()
	if every == 0 || n%every != 0 {
		s.Handler.ServeHTTP(w, r)
		return
	}
	if n/every%2 == 0 {
		s.Handler.ServeHTTP(httptest.NewRecorder(), r)
	} else {
		_, _ = io.Copy(io.Discard, r.Body)
	}
	w.WriteHeader(http.StatusBadRequest) // the client does not try again by itself
}

// serveS3 returns the URL of an empty bucket.
func serveS3(t *testing.T) (string, *faultyServer) {
	backend := s3mem.New()
	if err := backend.CreateBucket("backups"); err != nil {
		t.Fatal(err)
	}
	s := &faultyServer{Handler: gofakes3.New(backend).Server()}
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	return "s3://backups/prod?region=here&endpoint=" + server.URL, s
}

func open(t *testing.T, location string) store.Store {
	t.Helper()
	s, err := store.Open(location)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func read(t *testing.T, s store.Store, name string, offset int64) string {
	t.Helper()
	r, err := s.Get(t.Context(), name, offset)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	data, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func names(t *testing.T, s store.Store, prefix string) map[string]int64 {
	t.Helper()
	out := map[string]int64{}
	err := s.List(t.Context(), prefix, func(o store.Object) error {
		if time.Since(o.Modified).Abs() > time.Hour {
			t.Errorf("%s was modified at %v", o.Name, o.Modified)
		}
		out[o.Name] = o.Size
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// TestStores checks what Store promises of each implementation.
func TestStores(t *testing.T) {
	locations := map[string]string{"directory": filepath.Join(t.TempDir(), "not", "there", "yet")}
	for name, d := range dialects {
		locations[name] = serveDialect(t, d)
	}
	for kind, location := range locations {
		t.Run(kind, func(t *testing.T) {
			s := open(t, location)
			if got := names(t, s, ""); len(got) > 0 {
				t.Errorf("a new store has %v", got)
			}
			if _, err := s.Get(t.Context(), "a/b", 0); !errors.Is(err, store.ErrNotFound) {
				t.Errorf("get of nothing: %v", err)
			}
			for _, text := range []string{"an older one", "hello", ""} {
				if err := s.Put(t.Context(), "a/b", strings.NewReader(text)); err != nil {
					t.Fatal(err)
				}
				if got := read(t, s, "a/b", 0); got != text {
					t.Errorf("%q was put, %q is there", text, got)
				}
			}
			if err := s.PutIfAbsent(t.Context(), "a/c", []byte("first")); err != nil {
				t.Fatal(err)
			}
			if err := s.PutIfAbsent(t.Context(), "a/c", []byte("2nd")); !errors.Is(err, store.ErrExists) {
				t.Errorf("a second put: %v", err)
			}
			for offset, want := range map[int64]string{0: "first", 3: "st", 5: ""} {
				if got := read(t, s, "a/c", offset); got != want {
					t.Errorf("from %d on: %q, want %q", offset, got, want)
				}
			}
			if err := s.PutIfAbsent(t.Context(), "abc", []byte("x")); err != nil {
				t.Fatal(err)
			}
			if got := names(t, s, "a/"); !maps.Equal(got, map[string]int64{"a/b": 0, "a/c": 5}) {
				t.Errorf("below a/: %v", got)
			}
			for range 2 {
				if err := s.Delete(t.Context(), "a/c"); err != nil {
					t.Fatal(err)
				}
			}
			if got := names(t, s, ""); !maps.Equal(got, map[string]int64{"a/b": 0, "abc": 1}) {
				t.Errorf("in all: %v", got)
			}
		})
	}
}

// TestLarge puts an object that does not fit into one part, and one whose reader fails amid it.
func TestLarge(t *testing.T) {
	bucket, _ := serveS3(t)
	for kind, location := range map[string]string{"directory": t.TempDir(), "bucket": bucket} {
		t.Run(kind, func(t *testing.T) {
			s := open(t, location)
			data := make([]byte, 17<<20)
			for i := range data {
				data[i] = byte(i * 7 >> 3)
			}
			if err := s.Put(t.Context(), "large", bytes.NewReader(data)); err != nil {
				t.Fatal(err)
			}
			if got := read(t, s, "large", 1<<20); got != string(data[1<<20:]) {
				t.Errorf("%d bytes came back, and not those that were put", len(got))
			}
			broken := errors.New("the range is gone")
			half := io.MultiReader(bytes.NewReader(data), failing{broken})
			if err := s.Put(t.Context(), "half", half); !errors.Is(err, broken) {
				t.Errorf("half an object: %v", err)
			}
			if got := names(t, s, ""); !maps.Equal(got, map[string]int64{"large": int64(len(data))}) {
				t.Errorf("after half an object: %v", got)
			}
		})
	}
}

type failing struct{ err error }

func (f failing) Read([]byte) (int, error) { return 0, f.err }

// TestFailures: an object is there as a whole or not at all, whichever request fails. A call without an error
// has done its work.
func TestFailures(t *testing.T) {
	location, server := serveS3(t)
	s := open(t, location)
	rng := rand.New(rand.NewPCG(1, 2))
	failed := 0
	for i := range 200 {
		server.every.Store(2 + rng.Int64N(4))
		name, text := fmt.Sprintf("x/%d", i), strings.Repeat("x", rng.IntN(2000))
		var err error
		if i%2 == 0 {
			err = s.Put(t.Context(), name, strings.NewReader(text))
		} else {
			err = s.PutIfAbsent(t.Context(), name, []byte(text))
		}
		if err != nil {
			failed++
		}
		server.every.Store(0)
		size, there := names(t, s, "x/")[name]
		if err == nil && !there || there && size != int64(len(text)) {
			t.Errorf("%s: error %v, there: %v with %d of %d bytes", name, err, there, size, len(text))
		}
	}
	if failed == 0 {
		t.Error("nothing failed: nothing is shown")
	}
}

// TestOneWins: of many that write an object if it is absent, one succeeds.
func TestOneWins(t *testing.T) {
	bucket, _ := serveS3(t)
	for kind, location := range map[string]string{"directory": t.TempDir(), "bucket": bucket} {
		t.Run(kind, func(t *testing.T) {
			s := open(t, location)
			var won atomic.Int64
			var wg sync.WaitGroup
			for i := range 8 {
				wg.Go(func() {
					switch err := s.PutIfAbsent(t.Context(), "m/1", fmt.Appendf(nil, "%d", i)); {
					case err == nil:
						won.Add(1)
					case !errors.Is(err, store.ErrExists):
						t.Error(err)
					}
				})
			}
			if wg.Wait(); won.Load() != 1 {
				t.Errorf("%d of 8 succeeded", won.Load())
			}
		})
	}
}

// TestDirectory: what a crash and other programs leave in a directory is no object.
func TestDirectory(t *testing.T) {
	root := t.TempDir()
	s := open(t, root)
	if err := s.Put(t.Context(), "data/1", strings.NewReader("x")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{".snapshot", "data/.1.half"} {
		if err := os.WriteFile(filepath.Join(root, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got := names(t, s, ""); !maps.Equal(got, map[string]int64{"data/1": 1}) {
		t.Errorf("the objects are %v", got)
	}
}

func TestFileAsLocation(t *testing.T) {
	file := filepath.Join(t.TempDir(), "snapshot.db")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s := open(t, file)
	_, getErr := s.Get(t.Context(), "latest.json", 0)
	for _, err := range []error{getErr, s.Put(t.Context(), "data/1", strings.NewReader("x")), s.List(t.Context(), "data/", nil)} {
		if err == nil || !strings.Contains(err.Error(), "expected a directory") {
			t.Errorf("got %v, want an error that asks for a directory", err)
		}
	}
}

func mustAbs(path string) string {
	abs, err := filepath.Abs(path)
	if err != nil {
		panic(err)
	}
	return abs
}

func TestLocations(t *testing.T) {
	t.Setenv("AWS_ENDPOINT_URL", "")
	for location, want := range map[string]string{
		"s3://backups/prod/":             "s3://backups/prod",
		"/var/backups/":                  "/var/backups",
		"file:///var/backups":            "/var/backups",
		"":                               "missing backup location",
		"ftp://host/x":                   "not ftp://",
		"s3:/backups/prod":               "expected s3://BUCKET/PREFIX",
		"s3:backups":                     "expected s3://BUCKET/PREFIX",
		"./s3:backups/..":                mustAbs("."),
		"s3:///prod":                     "missing bucket",
		"s3://key:secret@backups/prod":   "AWS_ACCESS_KEY_ID",
		"s3://backups/?endpint=http://x": `invalid parameter "endpint"`,
		"s3://backups/?endpoint=minio:9": "expected a URL",
	} {
		got, err := store.Clean(location)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || err == nil && got != want {
			t.Errorf("%q: %q, want %q", location, got, want)
		}
	}
	if _, err := store.Open("backups"); err == nil {
		t.Error("a relative path was opened")
	}
}

package store_test

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
)

// TestProxyPagesAreRetried: a proxy responds to the first request of each operation with a page of its own.
func TestProxyPagesAreRetried(t *testing.T) {
	for name, page := range map[string]struct {
		status int
		body   string
	}{
		"no route":    {http.StatusNotFound, "404 page not found"},
		"empty":       {http.StatusNotFound, ""},
		"other XML":   {http.StatusNotFound, "<Error><Message>no route</Message></Error>"},
		"maintenance": {http.StatusOK, "<html><body>Back soon</body></html>"},
	} {
		t.Run(name, func(t *testing.T) {
			var armed atomic.Bool
			s := open(t, interceptS3(t, func(w http.ResponseWriter, r *http.Request) bool {
				if !armed.Swap(false) {
					return false
				}
				_, _ = io.Copy(io.Discard, r.Body)
				w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
				w.WriteHeader(page.status)
				_, _ = io.WriteString(w, page.body)
				return true
			}))
			armed.Store(true)
			if err := s.Put(t.Context(), "a", strings.NewReader("intact")); err != nil {
				t.Fatal(err)
			}
			armed.Store(true)
			if got := read(t, s, "a", 0); got != "intact" {
				t.Errorf("read %q", got)
			}
			armed.Store(true)
			listed := 0
			if err := s.List(t.Context(), "", func(store.Object) error { listed++; return nil }); err != nil || listed != 1 {
				t.Errorf("listed %d objects: %v", listed, err)
			}
			armed.Store(true)
			if err := s.Delete(t.Context(), "a"); err != nil {
				t.Error(err)
			}
			if _, err := s.Get(t.Context(), "a", 0); !errors.Is(err, store.ErrNotFound) {
				t.Errorf("after the deletion: %v", err)
			}
		})
	}
}

func TestObjectLabeledAsHTML(t *testing.T) {
	data := strings.Repeat("x", 1<<17)
	s := open(t, interceptS3(t, func(w http.ResponseWriter, _ *http.Request) bool {
		w.Header().Set("Content-Type", "text/html")
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		_, _ = io.WriteString(w, data)
		return true
	}))
	if got := read(t, s, "a", 0); got != data {
		t.Errorf("read %d bytes, want %d", len(got), len(data))
	}
}

func TestRegionLookupIsRetried(t *testing.T) {
	for name, fail := range map[string]http.HandlerFunc{
		"busy": func(w http.ResponseWriter, r *http.Request) {
			reject(w, r, http.StatusServiceUnavailable, "ServiceUnavailable")
		},
		"no route": http.NotFound,
		"broken":   func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
	} {
		var lookups atomic.Int32
		location := interceptS3(t, func(w http.ResponseWriter, r *http.Request) bool {
			if !r.URL.Query().Has("location") || lookups.Add(1) > 1 {
				return false
			}
			fail(w, r)
			return true
		})
		s := open(t, strings.Replace(location, "region=here&", "", 1))
		if err := s.Put(t.Context(), "a", strings.NewReader("x")); err != nil || lookups.Load() != 2 {
			t.Errorf("%s: %d lookups: %v", name, lookups.Load(), err)
		}
	}
}

package store_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// dialect responds to a request as some store does. amazon responds as Amazon S3 would.
type dialect func(w http.ResponseWriter, r *http.Request, amazon http.Handler)

// dialects follow public reports about each store. TestStores checks the contract against all of them.
var dialects = map[string]dialect{
	"Amazon S3": func(w http.ResponseWriter, r *http.Request, amazon http.Handler) { amazon.ServeHTTP(w, r) },
	"Google Cloud Storage": func(w http.ResponseWriter, r *http.Request, amazon http.Handler) {
		if r.Method == http.MethodPut {
			r.Header.Del("If-None-Match")
		}
		if r.Method == http.MethodDelete {
			head := httptest.NewRecorder()
			if amazon.ServeHTTP(head, httptest.NewRequest(http.MethodHead, r.URL.Path, nil)); head.Code == http.StatusNotFound {
				reject(w, r, http.StatusNotFound, "NoSuchKey")
				return
			}
		}
		amazon.ServeHTTP(w, r)
	},
	"Backblaze B2": func(w http.ResponseWriter, r *http.Request, amazon http.Handler) {
		if r.Method == http.MethodPut && r.Header.Get("If-None-Match") != "" {
			reject(w, r, http.StatusNotImplemented, "NotImplemented")
			return
		}
		amazon.ServeHTTP(w, r)
	},
}

func reject(w http.ResponseWriter, r *http.Request, status int, code string) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}

func serveDialect(t *testing.T, d dialect) string {
	location, s := serveS3(t)
	amazon := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { d(w, r, amazon) })
	return location
}

// Other rejections stay errors, also with the status of a missing object.
func TestRejectedWrites(t *testing.T) {
	for code, status := range map[string]int{"NoSuchBucket": http.StatusNotFound, "AccessDenied": http.StatusForbidden} {
		s := open(t, interceptS3(t, func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodGet {
				reject(w, r, status, code)
			}
			return r.Method != http.MethodGet
		}))
		for _, err := range []error{s.Delete(t.Context(), "a"), s.PutIfAbsent(t.Context(), "a", nil)} {
			if err == nil || !strings.Contains(err.Error(), "bucket") {
				t.Errorf("%s: %v", code, err)
			}
		}
	}
}

package store_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

const impatience = 100 * time.Millisecond

func openImpatient(t *testing.T, location string) store.Store {
	t.Helper()
	s, err := store.OpenWithTimeout(location, impatience)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// interceptS3 returns the URL of a bucket. Requests for which f returns true do not reach it.
func interceptS3(t *testing.T, f func(w http.ResponseWriter, r *http.Request) bool) string {
	location, s := serveS3(t)
	next := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !f(w, r) {
			next.ServeHTTP(w, r)
		}
	})
	return location
}

// TestBusyLockedBucket: the bucket wants a checksum on each PUT, and answers every other one with SlowDown.
func TestBusyLockedBucket(t *testing.T) {
	longtest.Skip(t)
	var puts atomic.Int64
	s := open(t, interceptS3(t, func(w http.ResponseWriter, r *http.Request) bool {
		code := http.StatusServiceUnavailable
		switch {
		case r.Method != http.MethodPut:
			return false
		case r.Header.Get("Content-Md5") == "":
			code = http.StatusBadRequest
		case puts.Add(1)%2 == 0:
			return false
		}
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(code)
		return true
	}))
	for _, size := range []int{0, 5, 17 << 20} {
		if err := s.Put(t.Context(), "a", bytes.NewReader(make([]byte, size))); err != nil {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
	if err := s.PutIfAbsent(t.Context(), "b", []byte("x")); err != nil {
		t.Error(err)
	}
	half := io.MultiReader(bytes.NewReader(make([]byte, 17<<20)), failing{io.ErrUnexpectedEOF})
	if err := s.Put(t.Context(), "half", half); err == nil {
		t.Error("a truncated object was stored")
	}
}

func TestStalledBucket(t *testing.T) {
	longtest.Skip(t)
	for _, headers := range []bool{false, true} {
		s := openImpatient(t, interceptS3(t, func(w http.ResponseWriter, r *http.Request) bool {
			_, _ = io.Copy(io.Discard, r.Body)
			if headers && r.Method == http.MethodGet {
				w.Header().Set("Content-Length", "10")
				w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
				w.(http.Flusher).Flush()
			}
			<-r.Context().Done()
			return true
		}))
		r, get := s.Get(t.Context(), "a", 0)
		if get == nil {
			_, get = io.ReadAll(r)
			_ = r.Close()
		}
		for name, err := range map[string]error{
			"get": get, "put": s.Put(t.Context(), "a", strings.NewReader("x")),
			"list":   s.List(t.Context(), "", func(store.Object) error { return nil }),
			"delete": s.Delete(t.Context(), "a"),
		} {
			if !errors.Is(err, store.ErrStalled) {
				t.Errorf("%s (headers sent: %v): %v", name, headers, err)
			}
		}
	}
}

// TestSlowCallerIsNoStall: only time spent waiting for the location counts.
func TestSlowCallerIsNoStall(t *testing.T) {
	bucket, _ := serveS3(t)
	data := strings.Repeat("x", 1<<20)
	for _, location := range []string{bucket, t.TempDir()} {
		if err := open(t, location).Put(t.Context(), "a", strings.NewReader(data)); err != nil {
			t.Fatal(err)
		}
		// A busy machine may cause a real stall, but not every time.
		var err error
		for range 20 {
			var r io.ReadCloser
			if r, err = openImpatient(t, location).Get(t.Context(), "a", 0); err == nil {
				time.Sleep(2 * impatience)
				_, err = io.ReadAll(r)
				_ = r.Close()
			}
			if err == nil {
				break
			}
		}
		if err != nil {
			t.Errorf("%s: %v", location, err)
		}
	}
}

// serveRoles is a mock of STS, of the container agent and of the instance metadata service. Each hands out an
// access key that names it.
func serveRoles(t *testing.T) string {
	expires := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	key := func(w io.Writer, id string) {
		fmt.Fprintf(w, `{"Code":"Success","AccessKeyId":%q,"SecretAccessKey":"s","Token":"t","Expiration":%q}`,
			id, expires)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.FormValue("WebIdentityToken") == "jwt":
			fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
<AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>irsa</AccessKeyId><SecretAccessKey>s</SecretAccessKey>
<SessionToken>t</SessionToken><Expiration>%s</Expiration></Credentials></AssumeRoleWithWebIdentityResult>
</AssumeRoleWithWebIdentityResponse>`, expires)
		case r.URL.Path == "/pod" && r.Header.Get("Authorization") == "jwt":
			key(w, "pod")
		case r.URL.Path == "/latest/api/token", strings.HasSuffix(r.URL.Path, "/security-credentials/"):
			fmt.Fprint(w, "role")
		case strings.HasSuffix(r.URL.Path, "/security-credentials/role"):
			key(w, "ec2")
		default:
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// TestCredentials names the mock wherever a role is asked for, so no case can reach a real metadata service.
func TestCredentials(t *testing.T) {
	mock, token := serveRoles(t), filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte("jwt"), 0o600); err != nil {
		t.Fatal(err)
	}
	const imds = "AWS_EC2_METADATA_SERVICE_ENDPOINT="
	static := "AWS_ACCESS_KEY_ID=static AWS_SECRET_ACCESS_KEY=s "
	pod := "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=" + token + " AWS_CONTAINER_CREDENTIALS_FULL_URI=" + mock
	for name, tc := range map[string]struct{ env, query, want string }{
		"none":         {"", "", "signed by ; <nil>"},
		"none, denied": {"", "", "no credentials found"},
		"half, denied": {"AWS_ACCESS_KEY_ID=static", "", "no credentials found"},
		"anonymous":    {static, "&credentials=anonymous", "signed by ;"},
		"static first": {static + imds + mock, "", "Credential=static/"},
		"irsa": {
			"AWS_ROLE_ARN=arn AWS_WEB_IDENTITY_TOKEN_FILE=" + token + " AWS_ENDPOINT_URL_STS=" + mock, "",
			"Credential=irsa/",
		},
		"pod identity": {pod + "/pod", "", "Credential=pod/"},
		"denied role":  {pod + "/other", "", "the container's role: 403"},
		"ec2":          {imds + mock, "", "Credential=ec2/"},
		"ec2 by URL":   {static + imds + mock, "&credentials=iam", "Credential=ec2/"},
		"ec2 disabled": {imds + mock + " AWS_EC2_METADATA_DISABLED=true", "&credentials=iam", "no credentials found"},
	} {
		t.Run(name, func(t *testing.T) {
			var signature atomic.Value
			denied := strings.HasSuffix(name, ", denied")
			location := interceptS3(t, func(w http.ResponseWriter, r *http.Request) bool {
				signature.Store(r.Header.Get("Authorization"))
				if denied {
					w.WriteHeader(http.StatusForbidden)
				}
				return denied
			})
			for _, v := range os.Environ() {
				if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "AWS_") {
					t.Setenv(name, "")
				}
			}
			t.Setenv("HOME", t.TempDir())
			for v := range strings.FieldsSeq(tc.env) {
				name, value, _ := strings.Cut(v, "=")
				t.Setenv(name, value)
			}
			err := open(t, location+tc.query).Put(t.Context(), "a", strings.NewReader("x"))
			if err != nil && !denied && signature.Load() != nil {
				t.Errorf("a request was sent despite %v", err)
			}
			if got := fmt.Sprintf("signed by %v; %v", signature.Load(), err); !strings.Contains(got, tc.want) {
				t.Errorf("%s, want %s", got, tc.want)
			}
		})
	}
}

func TestIdentity(t *testing.T) {
	seen := map[string]string{}
	for _, same := range [][]string{
		{"/a/b", "/a/b/", "/a//b/.", "file:///a/b/"},
		{"/a/bb"},
		{"s3://b", "s3://b/", "s3://b/?region=x"},
		{"s3://b/p", "s3://b//p/", "s3://b/%70?", "s3://b/p?credentials=iam&endpoint=https://s3.amazonaws.com"},
		{"s3://b/p/q"},
		{"s3://b/p%3Fq"},
		{
			"s3://b/p?endpoint=https://h&region=r", "s3://b/p/?region=r&endpoint=https://H:443/",
			"s3://b/p?endpoint=https%3A%2F%2Fh",
		},
		{"s3://b/p?endpoint=https://h:9000"},
	} {
		id := store.Identity(same[0])
		if other, ok := seen[id]; ok {
			t.Errorf("%s and %s are one location", other, same[0])
		}
		seen[id] = same[0]
		for _, spelling := range same {
			clean, err := store.Clean(spelling)
			if err != nil || store.Identity(spelling) != id || store.Identity(clean) != id {
				t.Errorf("%s (cleaned: %s, %v) is not %s", spelling, clean, err, id)
			}
		}
	}
}

func TestExists(t *testing.T) {
	bucket, _ := serveS3(t)
	for _, location := range []string{bucket, filepath.Join(t.TempDir(), "new")} {
		for _, want := range []bool{false, true} {
			if got, err := store.Exists(t.Context(), location); got != want || err != nil {
				t.Errorf("%s: %v, %v; want %v", location, got, err, want)
			}
			if err := open(t, location).Put(t.Context(), "a/b", strings.NewReader("x")); err != nil {
				t.Fatal(err)
			}
		}
	}
}

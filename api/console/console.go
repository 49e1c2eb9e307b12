// Package console has the web console: the pages that show a cluster in a browser. They are built from the
// source in web and embedded here, so that a node serves them without anything else. In a browser they call
// the API's JSON form on the same address, and nothing else.
package console

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"encoding/json"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync"

	"github.com/pontoon-kv/pontoon/audit"
)

// Path is where the console is served.
const Path = "/console/"

//go:embed dist
var dist embed.FS

// policy lets a page load and call only what has its own origin. Scripts and styles must be files, and text
// can never become markup.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; " +
	"img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'"

// Session is what the pages have to know of the program that serves them.
type Session struct {
	// ReadOnly says that changes are refused, so the pages do not offer any.
	ReadOnly bool `json:"readOnly,omitempty"`
}

// file is a file of the console in the forms in which it is sent.
type file struct {
	kind         string
	tag          string
	text, packed []byte // packed: by gzip; nil if that is not smaller
}

// built returns the files of dist. They are packed once, also if a process has many nodes.
var built = sync.OnceValues(func() (map[string]*file, error) {
	files := map[string]*file{}
	err := fs.WalkDir(dist, "dist", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := dist.ReadFile(name)
		files[strings.TrimPrefix(name, "dist/")] = newFile(name, text)
		return err
	})
	return files, err
})

// Handler serves the console at Path.
func Handler(s Session) (http.Handler, error) {
	text, err := json.Marshal(struct {
		Session
		AuditMethods []string `json:"auditMethods"` // the choices of the audit log's filter
	}{s, audit.Methods()})
	if err != nil {
		return nil, err
	}
	session := newFile("session.json", text)
	files, err := built()
	if err != nil {
		return nil, err
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setHeaders(w.Header())
		name := strings.TrimPrefix(r.URL.Path, Path)
		if name == "" {
			name = "index.html"
		}
		f := files[name]
		if name == "session.json" {
			f = session
		}
		switch {
		case f == nil:
			http.Error(w, "page not found; the console is at "+Path, http.StatusNotFound)
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "method not allowed: expected GET or HEAD", http.StatusMethodNotAllowed)
		default:
			f.serve(w, r)
		}
	}), nil
}

func setHeaders(h http.Header) {
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
}

func newFile(name string, text []byte) *file {
	sum := sha256.Sum256(text)
	tag := base64.RawURLEncoding.EncodeToString(sum[:12])
	f := &file{kind: mime.TypeByExtension(path.Ext(name)), tag: tag, text: text}
	var packed bytes.Buffer
	z, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // the level is valid
	if _, err := z.Write(text); err == nil && z.Close() == nil && packed.Len() < len(text) {
		f.packed = packed.Bytes()
	}
	return f
}

// serve sends the file, unless the browser has it. A browser asks each time, so that after an upgrade it
// never has files of two versions.
func (f *file) serve(w http.ResponseWriter, r *http.Request) {
	h, text, tag := w.Header(), f.text, f.tag
	h.Set("Vary", "Accept-Encoding")
	h.Set("Cache-Control", "no-cache")
	h.Set("Content-Type", f.kind)
	if f.packed != nil && strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		text, tag = f.packed, f.tag+"-gz"
		h.Set("Content-Encoding", "gzip")
	}
	h.Set("ETag", `"`+tag+`"`)
	if strings.Contains(r.Header.Get("If-None-Match"), `"`+tag+`"`) {
		h.Del("Content-Encoding")
		w.WriteHeader(http.StatusNotModified)
		return
	}
	h.Set("Content-Length", strconv.Itoa(len(text)))
	if r.Method != http.MethodHead {
		_, _ = w.Write(text)
	}
}

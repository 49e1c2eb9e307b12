// Package bundle makes the archive that developers need to find out what is wrong with a cluster: what the
// nodes and placement know, logs, metrics and profiles.
//
//	node:     Process (process.go) ── parts as they are ──┐
//	cluster:  answers of the Admin service ───────────────┤
//	disk:     what a node has left (left.go) ─────────────┤
//	                                                      ▼
//	                                       Redactor (redact.go) ──► Archive ──► file
//
// Nothing reaches the archive but through the Redactor. An archive never has values, passwords, tokens or the
// content of key files, because no source of it reads any. Keys, prefixes and the names of users and roles are
// in many places. The Redactor finds them by the field that holds them (redact.go) or by the quotes around them
// (text.go), and replaces them with hashes (hash.go).
package bundle

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
)

// BytesMax bounds an archive.
const BytesMax = 50 << 20

// File is a file of an archive.
type File struct {
	Name string
	What string // in words
	Data []byte
}

// Archive collects files in memory until it is written.
type Archive struct {
	Redactor *Redactor
	made     time.Time
	files    []File
	missing  []string
}

// New returns an empty archive.
func New() *Archive { return &Archive{Redactor: NewRedactor(), made: time.Now()} }

// AddMessage adds an answer of the cluster, as JSON.
func (a *Archive) AddMessage(name, what string, m proto.Message) {
	a.add(name, what, a.Redactor.Message(m))
}

// AddLog adds log lines in JSON.
func (a *Archive) AddLog(name, what string, lines []byte) { a.add(name, what, a.Redactor.Log(lines)) }

// AddText adds a text that may have keys.
func (a *Archive) AddText(name, what string, text []byte) {
	a.add(name, what, []byte(a.Redactor.Text(string(text))))
}

// AddMetrics adds metrics in the text format of Prometheus.
func (a *Archive) AddMetrics(name, what string, text []byte) {
	a.add(name, what, a.Redactor.Metrics(text))
}

// AddFlags adds a node's flags. Files that are added later show paths below its data directory.
func (a *Archive) AddFlags(name, what string, text []byte) { a.add(name, what, a.Redactor.Flags(text)) }

// AddProfile adds a file about the program itself. It has names of functions and numbers, and no data.
func (a *Archive) AddProfile(name, what string, data []byte) { a.add(name, what, data) }

func (a *Archive) add(name, what string, data []byte) {
	a.files = append(a.files, File{name, what, data})
}

// Miss notes that something is not in the archive, and why.
func (a *Archive) Miss(what string, err error) {
	a.missing = append(a.missing, a.Redactor.Text(fmt.Sprintf("%s: %v", what, err)))
}

// Files returns the files in the order of their names, with one that says what is missing. If they are larger
// than an archive may be, the largest ones are left out.
func (a *Archive) Files() []File {
	files := slices.Clone(a.files)
	missing := slices.Clone(a.missing)
	slices.SortFunc(files, func(x, y File) int { return cmp.Compare(len(x.Data), len(y.Data)) })
	total := 0
	for i, f := range files {
		if total += len(f.Data); total > BytesMax*9/10 { // the rest is for what tar adds
			for _, f := range files[i:] {
				missing = append(missing,
					fmt.Sprintf("%s: omitted to keep the archive under %d MB", f.Name, BytesMax>>20))
			}
			files = files[:i]
			break
		}
	}
	if len(missing) > 0 {
		text := strings.Join(missing, "\n") + "\n"
		files = append(files, File{"missing.txt", "items that could not be collected, with reasons", []byte(text)})
	}
	slices.SortFunc(files, func(x, y File) int { return cmp.Compare(x.Name, y.Name) })
	return files
}

// Write writes files as a compressed archive. All are in a directory of a name.
func (a *Archive) Write(w io.Writer, dir string, files []File) error {
	z := gzip.NewWriter(w)
	t := tar.NewWriter(z)
	for _, f := range files {
		head := &tar.Header{
			Name: dir + "/" + f.Name, Mode: 0o600, Size: int64(len(f.Data)), ModTime: a.made,
			Format: tar.FormatPAX,
		}
		if err := t.WriteHeader(head); err != nil {
			return err
		}
		if _, err := io.Copy(t, bytes.NewReader(f.Data)); err != nil {
			return err
		}
	}
	if err := t.Close(); err != nil {
		return err
	}
	return z.Close()
}

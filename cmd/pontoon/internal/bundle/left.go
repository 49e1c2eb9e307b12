package bundle

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// What a process leaves in its data directory for those who look for the cause of its end.
const (
	// LeftDir is the directory for it, below the data directory.
	LeftDir = "debug"
	// LastLog has the last lines of the log, if the process ended by itself.
	LastLog = "last-log.json"
	// CrashFile has what Go prints when a process crashes.
	CrashFile = "crash.txt"
)

// leftMax bounds how much is read of a file that a node has left: its end.
const leftMax = 4 << 20

// AddLeft adds what a node that does not run any more has left in its data directory. It only reads there.
func (a *Archive) AddLeft(dir string) error {
	if _, err := os.Stat(dir); err != nil {
		return err
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	a.Redactor.Keep = append(a.Redactor.Keep, dir, abs)
	name := "left/" + strings.ReplaceAll(strings.Trim(abs, "/"), "/", "-") + "/"
	a.add(name+"files.txt", "files in "+dir, list(dir))
	for _, f := range []struct {
		pattern, what string
		add           func(name, what string, text []byte)
	}{
		{LeftDir + "/" + LastLog, "recent log lines", a.AddLog},
		{LeftDir + "/" + CrashFile, "crash output", a.AddText},
		{"audit/*.jsonl", "recent audit log records", a.AddLog},
		{"data/OPTIONS-*", "storage engine options", a.AddText},
	} {
		found, err := filepath.Glob(filepath.Join(dir, f.pattern))
		if err != nil || len(found) == 0 {
			continue
		}
		newest := slices.Max(found) // their names have numbers
		text, err := tail(newest)
		if err != nil {
			a.Miss(newest, err)
		} else if len(text) > 0 {
			f.add(name+filepath.Base(newest), f.what, text)
		}
	}
	return nil
}

// list returns the names, sizes and times of the files in a directory.
func list(dir string) []byte {
	var out bytes.Buffer
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			fmt.Fprintln(&out, err)
			return nil
		}
		info, err := d.Info()
		if err == nil && !d.IsDir() {
			name, _ := filepath.Rel(dir, path)
			fmt.Fprintf(&out, "%s %12d %s\n", info.ModTime().UTC().Format(time.DateTime), info.Size(), name)
		}
		if out.Len() > leftMax {
			return fs.SkipAll
		}
		return nil
	})
	if err != nil {
		fmt.Fprintln(&out, err)
	}
	return out.Bytes()
}

// tail returns the end of a file, beginning with a whole line.
func tail(path string) (text []byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	from := max(info.Size()-leftMax, 0)
	text, err = io.ReadAll(io.NewSectionReader(f, from, leftMax))
	if _, rest, ok := bytes.Cut(text, []byte("\n")); from > 0 && ok {
		text = rest
	}
	return text, err
}

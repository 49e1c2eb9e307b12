package servercmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/DeRuina/timberjack"
)

// rotator makes the output to a file that is followed by new ones. The checks are etcd's. It is nil if there
// is no file besides several standard streams.
func (o *logOptions) rotator(files []string) (*timberjack.Logger, error) {
	if len(files) > 1 || len(files) == 0 && len(o.outputs) == 1 {
		return nil, errors.New("--enable-log-rotation requires exactly one file in --log-outputs")
	}
	var c struct { // etcd's settings; the library has more
		MaxSize    int  `json:"maxsize"`
		MaxAge     int  `json:"maxage"`
		MaxBackups int  `json:"maxbackups"`
		LocalTime  bool `json:"localtime"`
		Compress   bool `json:"compress"`
	}
	if err := json.Unmarshal([]byte(o.rotation), &c); err != nil {
		return nil, fmt.Errorf(`--log-rotation-config-json: %w; expected JSON such as {"maxsize": 100, "maxbackups": 5}`, err)
	}
	if c.MaxSize < 0 || c.MaxAge < 0 || c.MaxBackups < 0 {
		return nil, errors.New("--log-rotation-config-json: values must not be negative; 0 selects the default")
	}
	if len(files) == 0 {
		return nil, nil
	}
	l := &timberjack.Logger{
		Filename: files[0], MaxSize: c.MaxSize, MaxAge: c.MaxAge, MaxBackups: c.MaxBackups,
		LocalTime: c.LocalTime, FileMode: 0o600,
	}
	if c.Compress {
		l.Compression = "gzip"
	}
	adoptRotated(l.Filename)
	return l, nil
}

// adoptRotated renames the rotated files of etcd and of earlier releases, node-TIME.log, to
// node-TIME-size.log. Otherwise maxbackups and maxage would never remove them. It is best effort: a file that
// cannot be renamed stays.
func adoptRotated(path string) {
	dir, ext := filepath.Dir(path), filepath.Ext(path)
	prefix := strings.TrimSuffix(filepath.Base(path), ext) + "-"
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		for _, suffix := range []string{ext, ext + ".gz"} {
			stem, ends := strings.CutSuffix(e.Name(), suffix)
			stamp, begins := strings.CutPrefix(stem, prefix)
			if _, err := time.Parse("2006-01-02T15-04-05.000", stamp); begins && ends && err == nil {
				_ = os.Rename(filepath.Join(dir, e.Name()), filepath.Join(dir, stem+"-size"+suffix))
			}
		}
	}
}

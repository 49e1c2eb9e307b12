package migrate

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcddir"
)

// recordName is a file in the data directory. It says which member/ the node has already taken into account.
const recordName = "member.imported"

// record identifies a member/. The zero value says that there was none.
type record struct {
	// Database hashes the size and the first pages of the database. Each start of etcd changes them.
	Database string `json:"database,omitempty"`
	// Modified is the database's modification time, which tells two restores of one snapshot apart. It is also
	// that of the record's own file. If both have changed, the whole directory was copied.
	Modified int64 `json:"modified,omitempty"`
}

const headBytes = 128 << 10

func recordOf(p etcddir.Paths) (record, error) {
	f, err := os.Open(p.DB())
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return record{}, nil
	}
	if err != nil {
		return record{}, fmt.Errorf("failed to open etcd's database: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return record{}, err
	}
	h := sha256.New()
	_, err = io.Copy(h, io.LimitReader(f, headBytes))
	return record{fmt.Sprintf("%d-%x", info.Size(), h.Sum(nil)), info.ModTime().UnixNano()}, err
}

// readRecord returns nil if there is no record. copied says that its file has lost its modification time.
func readRecord(dataDir string) (r *record, copied bool) {
	path := filepath.Join(dataDir, recordName)
	text, err := os.ReadFile(path)
	info, statErr := os.Stat(path)
	if err != nil || statErr != nil || json.Unmarshal(text, &r) != nil || r == nil {
		return nil, false
	}
	return r, r.Modified != 0 && info.ModTime().UnixNano() != r.Modified
}

// Remember records in a directory that the member/ at p, or its absence, has been taken into account.
func Remember(dir string, p etcddir.Paths) error {
	now, err := recordOf(p)
	if err != nil {
		return err
	}
	if old, copied := readRecord(dir); old != nil && *old == now && !copied {
		return nil
	}
	text, err := json.Marshal(now)
	if err != nil {
		return err
	}
	path := filepath.Join(dir, recordName)
	f, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(append(text, '\n'))
	if info, statErr := os.Stat(p.DB()); err == nil && statErr == nil {
		err = os.Chtimes(f.Name(), info.ModTime(), info.ModTime())
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return rename(vfs.Default, f.Name(), path)
}

// Inspect reports whether the member/ of a data directory has to be imported. hasData says whether the directory
// has Pontoon data too. If it is unclear which of the two the operator wants, the error names both choices.
func Inspect(dataDir string, p etcddir.Paths, hasData bool) (bool, error) {
	now, err := recordOf(p)
	if err != nil {
		return false, err
	}
	known, copied := readRecord(dataDir)
	inside, _ := os.ReadDir(p.Member)
	nested := filepath.Join(dataDir, "pontoon") // where the systemd drop-in of earlier releases keeps the data
	switch {
	case now.Database == "" && len(inside) > 0 && hasData && known != nil:
		return false, fmt.Errorf("%s has no snap/db; to restore, put the member/ that etcdutl has made in its place; "+
			"to keep Pontoon's data, move it away", p.Member)
	case now.Database == "": // a log without its database is unreadable, not a new member
		return !hasData && p.HasLog(), nil
	case !hasData && exists(vfs.Default, filepath.Join(nested, EngineDir)):
		return false, fmt.Errorf("%s has etcd's data in member/ and Pontoon's in pontoon/; to keep Pontoon's, "+
			"use --data-dir %s; to migrate etcd's, move pontoon/ away", dataDir, nested)
	case !hasData && known != nil && *known == now && exists(vfs.Default, filepath.Join(dataDir, PlacementDir)):
		return false, fmt.Errorf("%s has placement/ but no data/; restore data/, or move placement/ away to start "+
			"over from the etcd member/ that was imported earlier", dataDir)
	case !hasData:
		return true, nil
	case known != nil && known.Database == now.Database && (copied || known.Modified == now.Modified):
		return false, nil
	}
	why := "is not the one that Pontoon has imported: etcd has run on it since, or it was replaced"
	if known == nil { // an earlier release may have ignored it for months
		why = "was never imported"
	} else if restored, err := etcddir.Restored(p); err != nil || restored {
		return restored, err
	}
	return false, fmt.Errorf("%s has Pontoon's data, and an etcd member/ that %s; to keep Pontoon's data, "+
		"move member/ away; to start from etcd's, move data/ and placement/ away on all members", dataDir, why)
}

package etcdfile

import (
	"errors"

	"github.com/pontoon-kv/pontoon/backup/etcdwal"
)

// NotApplied reports whether a member's log has entries after an index that may change its data. etcd 3.4
// leaves other entries, such as health checks, after the applied index even if it stops cleanly.
func NotApplied(dir string, applied uint64) (bool, error) {
	log, err := etcdwal.Read(dir, applied)
	if errors.Is(err, etcdwal.ErrGap) {
		return true, nil
	}
	if errors.Is(err, etcdwal.ErrCorrupt) {
		return false, damaged("%v", err)
	}
	if err != nil {
		return false, err
	}
	for _, e := range log.Entries {
		if r, err := etcdwal.Request(e); err != nil || etcdwal.Writes(r) {
			return true, nil
		}
	}
	return false, nil
}

package job

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	momentEvery = 10 * time.Second
	// momentsMax is how many moments a node remembers: those of a day. Beyond that, the older ones are thinned.
	momentsMax = int(24 * time.Hour / momentEvery)
)

// moments is what a node knows of revisions and their times. Every node looks, so that a new leader knows the
// time before it led.
type moments struct {
	mu   sync.Mutex
	list []archive.Moment // guarded by mu: oldest first
}

func (m *moments) look(now time.Time, current ids.Revision) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(m.list); n > 0 {
		if last := m.list[n-1]; !walltime.Elapsed(last.Time, now, momentEvery) || last.Revision >= current {
			return
		}
	}
	if len(m.list) >= momentsMax {
		half := len(m.list) / 2
		for i := range half / 2 {
			m.list[i] = m.list[2*i]
		}
		m.list = slices.Delete(m.list, half/2, half)
	}
	m.list = append(m.list, archive.Moment{Time: now.UTC(), Revision: current})
}

// after returns the moments behind a revision.
func (m *moments) after(r ids.Revision) []archive.Moment {
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.IndexFunc(m.list, func(a archive.Moment) bool { return a.Revision > r })
	if i < 0 {
		return nil
	}
	return slices.Clone(m.list[i:])
}

// MomentAt returns the last moment that this node has recorded at or before a time, or the zero Moment.
func (k *Keeper) MomentAt(t time.Time) (last archive.Moment) {
	k.moments.mu.Lock()
	defer k.moments.mu.Unlock()
	for _, m := range k.moments.list {
		if m.Time.After(t) {
			break // if a later revision has an earlier time, a clock was set back
		}
		last = m
	}
	return last
}

// NodeValues is a node's own durable metadata.
type NodeValues interface {
	GetNodeValue(name string) (value []byte, ok bool, err error)
	SetNodeValue(name string, value []byte) error
}

// Moments are stored in two values, so that the frequent write is small: all of them are written after
// recentMax new ones, and only the new ones in between.
const (
	momentsName = "moments"
	recentName  = "moments-recent"
	recentMax   = 60
)

// PersistMoments keeps the moments across restarts of the node, until ctx ends. A restore to a point in time
// before a restart would otherwise fall back to the backup before it.
func (k *Keeper) PersistMoments(ctx context.Context, disk NodeValues) {
	all, _, err1 := disk.GetNodeValue(momentsName)
	recent, _, err2 := disk.GetNodeValue(recentName)
	if err := errors.Join(err1, err2); err != nil {
		k.cfg.Logger.Warn("failed to load the points in time for backups", zap.Error(err))
	}
	k.moments.prepend(slices.Concat(decodeMoments(all), decodeMoments(recent)))
	var whole, saved ids.Revision // the last revisions in momentsName, and in either value
	for running := true; running; {
		running = clock.Rest(ctx, momentEvery) // a node that stops saves once more
		name, list := recentName, k.moments.after(whole)
		if len(list) == 0 || list[len(list)-1].Revision == saved {
			continue
		}
		if whole == 0 || len(list) > recentMax {
			name, list = momentsName, k.moments.after(0)
		}
		if err := disk.SetNodeValue(name, encodeMoments(list)); err != nil {
			k.cfg.Logger.Warn("failed to save the points in time for backups", zap.Error(err))
			continue
		}
		if saved = list[len(list)-1].Revision; name == momentsName {
			whole = saved
		}
	}
}

// prepend adds moments of an earlier process. It skips any whose revision does not increase.
func (m *moments) prepend(older []archive.Moment) {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := append(older, m.list...)
	m.list = nil
	for _, at := range all {
		if n := len(m.list); n == 0 || at.Revision > m.list[n-1].Revision {
			m.list = append(m.list, at)
		}
	}
}

// momentBytes is the size of a stored moment: Unix time in nanoseconds and revision, both big-endian.
const momentBytes = 16

func encodeMoments(list []archive.Moment) (out []byte) {
	for _, at := range list {
		out = binary.BigEndian.AppendUint64(out, uint64(at.Time.UnixNano()))
		out = binary.BigEndian.AppendUint64(out, uint64(at.Revision))
	}
	return out
}

func decodeMoments(data []byte) (out []archive.Moment) {
	for ; len(data) >= momentBytes; data = data[momentBytes:] {
		out = append(out, archive.Moment{
			Time:     time.Unix(0, int64(binary.BigEndian.Uint64(data))).UTC(),
			Revision: ids.Revision(binary.BigEndian.Uint64(data[8:])),
		})
	}
	return out
}

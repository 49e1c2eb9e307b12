package node

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/fsync"
	"github.com/pontoon-kv/pontoon/internal/heat"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// heatFile is the file below --data-dir that keeps the history of heat. It may be removed.
	heatFile = "heat"
	// heatSavedEvery is how much of that history a node may lose that is killed.
	heatSavedEvery = time.Hour
	// heatFileMax is the size of a file that cannot be one of heat.
	heatFileMax = 64 << 20
)

// heatKeeper makes a column of each minute's requests. Only runHeat uses it, and after that close.
type heatKeeper struct {
	sampler *heat.Sampler
	history *heat.Ring

	running  bool         // runHeat has begun
	from     int64        // when the current column began, in Unix seconds
	revision ids.Revision // of the cluster at that time
}

// openHeat reads the history of heat.
func (n *Node) openHeat() {
	path := filepath.Join(n.cfg.DataDir, heatFile)
	var history *heat.Ring
	err := tasks.Protect(func() (err error) { history, err = readHeat(n.cfg.disk(), path); return err })
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("the history of heat cannot be read, and begins anew",
			zap.String("file", path), zap.Error(err))
	}
	if err != nil {
		history = &heat.Ring{}
	}
	n.heat = heatKeeper{sampler: &heat.Sampler{}, history: history}
}

func readHeat(disk vfs.FS, path string) (*heat.Ring, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(f, heatFileMax))
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	return heat.Decode(data)
}

// runHeat makes a column at the end of each minute.
func (n *Node) runHeat(ctx context.Context) {
	k := &n.heat
	saved := time.Now()
	k.running, k.from, k.revision = true, saved.Unix(), n.client.Current()
	for {
		now := time.Now()
		if !clock.Sleep(ctx, now.Truncate(time.Minute).Add(time.Minute).Sub(now)) {
			return
		}
		save := time.Since(saved) >= heatSavedEvery
		if save {
			saved = time.Now()
		}
		n.recordHeat(time.Now().Truncate(time.Minute), save)
	}
}

// recordHeat ends the current column, and optionally saves the history. A panic costs only that column.
func (n *Node) recordHeat(now time.Time, save bool) {
	err := tasks.Protect(func() error {
		if n.foldHeat(now); save {
			n.saveHeat()
		}
		return nil
	})
	if err != nil {
		n.log.Error("failed to record heat", zap.Error(err), tasks.Stack(err))
	}
}

// foldHeat ends the current column.
func (n *Node) foldHeat(now time.Time) {
	k := &n.heat
	c := heat.Column{From: k.from, To: now.Unix(), Revision: int64(k.revision)}
	c.Buckets = k.sampler.Fold(append(n.ranges.TakeLoads(), n.front.hub.TakeLoad()))
	k.history.Add(c)
	k.from, k.revision = c.To, n.client.Current()
}

// closeHeat ends the last column and saves all. No more requests are served.
func (n *Node) closeHeat() {
	if n.heat.running {
		n.recordHeat(time.Now(), true)
	}
}

// saveHeat writes the history of heat, unless the node's data need the space.
func (n *Node) saveHeat() {
	data := n.heat.history.Encode()
	if spare, _ := n.agent.SpareBytes(); spare < int64(len(data)) {
		return
	}
	if err := writeFile(n.cfg.disk(), filepath.Join(n.cfg.DataDir, heatFile), data); err != nil {
		n.log.Warn("the history of heat could not be saved", zap.Error(err))
	}
}

// writeFile replaces a file. After a crash there is either the old one or the new one.
func writeFile(disk vfs.FS, path string, data []byte) error {
	part := path + ".part"
	f, err := disk.Create(part, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, disk.Remove(part))
	}
	if err := disk.Rename(part, path); err != nil {
		return err
	}
	return fsync.Dir(disk, disk.PathDir(path))
}

// Package heatlog records which keys were busy on a node (its heat), one column of the heat map for each minute, and
// keeps that history across restarts.
package heatlog

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// File is the file below --data-dir that keeps the history of heat. It may be removed.
	File = "heat"
	// heatSavedEvery is the interval at which the history is saved, and so the most that a killed node loses.
	heatSavedEvery = time.Hour
	// heatFileMax limits the file that is loaded. A larger one cannot be a valid history.
	heatFileMax = 64 << 20
	// stepSeconds is the distance between two columns beyond which the clock may have stepped.
	stepSeconds = 3600
	// jitter is how early a timer may seem to fire, by a time that comes from other nodes.
	jitter = time.Second
)

// Config has the parts of a node that a Log uses. The functions are first called by Run.
type Config struct {
	FS      vfs.FS
	DataDir string
	Logger  *zap.Logger
	Wall    *walltime.Clock
	Current func() ids.Revision
	// TakeLoads returns the requests since the last call.
	TakeLoads func() []heat.Load
	// SpareBytes returns the disk space that the node's data do not need.
	SpareBytes func() int64
}

// Log makes a column of each minute's requests. Only Run changes it, and after that Close.
type Log struct {
	Sampler *heat.Sampler
	History *heat.Ring

	cfg      Config
	running  bool         // Run has begun
	from     int64        // when the current column began, in Unix seconds
	revision ids.Revision // the cluster's revision at that time
}

// Open reads the history of heat.
func Open(cfg Config) *Log {
	path := filepath.Join(cfg.DataDir, File)
	var history *heat.Ring
	err := tasks.Protect(func() (err error) { history, err = readHeat(cfg.FS, path); return err })
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		cfg.Logger.Warn("failed to read the heat history; starting from scratch",
			zap.String("file", path), zap.Error(err))
	}
	if err != nil {
		history = &heat.Ring{}
	}
	return &Log{Sampler: &heat.Sampler{}, History: history, cfg: cfg}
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

// Run makes a column at the end of each minute.
func (k *Log) Run(ctx context.Context) {
	saved := time.Now()
	k.running, k.from, k.revision = true, k.cfg.Wall.Now().Unix(), k.cfg.Current()
	for {
		now := k.cfg.Wall.Now()
		if !clock.Sleep(ctx, now.Add(jitter).Truncate(time.Minute).Add(time.Minute).Sub(now)) {
			return
		}
		save := time.Since(saved) >= heatSavedEvery
		if save {
			saved = time.Now()
		}
		end := k.cfg.Wall.Read()
		end.Time = end.Time.Add(jitter).Truncate(time.Minute)
		k.record(end, save)
	}
}

// record ends the current column, and optionally saves the history. A panic costs only that column.
func (k *Log) record(now walltime.Reading, save bool) {
	err := tasks.Protect(func() error {
		if k.fold(now); save {
			k.save()
		}
		return nil
	})
	if err != nil {
		k.cfg.Logger.Error("failed to record heat", zap.Error(err), tasks.Stack(err))
	}
}

// fold ends the current column.
func (k *Log) fold(now walltime.Reading) {
	c := heat.Column{From: k.from, To: now.Time.Unix(), Revision: int64(k.revision)}
	if c.From > c.To || c.To-c.From > stepSeconds {
		c.From = c.To - 60
	}
	c.Buckets = k.Sampler.Fold(k.cfg.TakeLoads())
	// A column removes those that are later or too old, so only a majority of the clocks may make the history jump.
	if last, ok := k.History.End(); now.Agreed || !ok || max(c.To-last, last-c.To) <= stepSeconds {
		k.History.Add(c)
	}
	k.from, k.revision = c.To, k.cfg.Current()
}

// Close ends the last column and saves all. No more requests are served.
func (k *Log) Close() {
	if k.running {
		k.record(k.cfg.Wall.Read(), true)
	}
}

// save writes the history of heat, unless the node's data need the space.
func (k *Log) save() {
	data := k.History.Encode()
	if k.cfg.SpareBytes() < int64(len(data)) {
		return
	}
	if err := writeFile(k.cfg.FS, filepath.Join(k.cfg.DataDir, File), data); err != nil {
		k.cfg.Logger.Warn("failed to save the heat history", zap.Error(err))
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

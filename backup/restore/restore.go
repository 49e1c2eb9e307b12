package restore

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Options say what to restore, and where to.
type Options struct {
	Source Source
	// Engine is the new engine. Its directory must be empty, or left over from a restore that did not finish.
	Engine storage.Config
	// Scratch is a directory for sorted runs. It exists until Run has succeeded, so it also shows that a
	// restore was begun and did not finish.
	Scratch string
	// Splits are user keys at which ranges have to begin, in ascending order. Run makes more ranges if the
	// data need it.
	Splits [][]byte
	// Shares, if above 1, divides the ranges of user keys into that many groups of about equal size. The node
	// then sorts and writes only its own shares, and of an Indexed source it reads little else.
	Shares int
	// Has reports whether this node has a replica of the i-th share, counted from 0. Without shares, i is the
	// index of a range of user keys. HasSystem says the same of the range with the records of leases.
	Has       func(i int) bool
	HasSystem bool
	// Finish returns the states of this node's replicas, and values for the node's own metadata.
	Finish func(*Result) (ranges []storage.RangeState, values map[string][]byte, err error)
	// Progress may be nil. It is called on the goroutine of Run, about every megabyte.
	Progress func(Progress)
	// RunBytes is the size of a sorted run. 0 stands for 64 MiB, of which two are in memory. RangeBytes is
	// about the size of a range; 0 stands for 48 MiB. All nodes need the same.
	RunBytes, RangeBytes int
}

// Progress says how far a step is.
type Progress struct {
	Step        Step
	Done, Total int64 // bytes; Total is an estimate
}

// Step is a step of Run.
type Step int

// The steps of Run. An Indexed source needs StepCopy instead of the first two.
const (
	StepRead  Step = iota // versions are read and sorted in runs
	StepWrite             // runs are merged into tables
	StepCheck             // the tables are read back
	StepCopy              // versions are read in order and written to tables
)

// Result says what was restored.
type Result struct {
	// Cuts are the user keys at which ranges begin, except for the first range.
	Cuts [][]byte
	// Shares has the share of each range; nil without Options.Shares. With shares, keys and versions are counted
	// only in the node's own ranges, of which there are Local.
	Shares         []int
	Local          int
	Keys, Versions int64
	Leases         int64
	// Hidden versions were left out because the floor hides them.
	Hidden int64
	// Unleased keys name a lease that does not exist. So they stay forever, as they would in etcd.
	Unleased int64
}

// SpaceError says that the disk is too small.
type SpaceError struct {
	Dir        string
	Need, Free uint64
}

func (e *SpaceError) Error() string {
	const mib = 1 << 20
	return fmt.Sprintf("the disk of %s has %d MiB free, and %d MiB are needed: "+
		"free space, or use another disk", e.Dir, e.Free/mib, (e.Need+mib-1)/mib)
}

// Run restores a history. After an error, the engine's directory counts as empty.
func Run(ctx context.Context, opt Options) (_ *Result, err error) {
	opt.setDefaults()
	h := opt.Source.Header()
	leases, done := newLeases(&h), &meter{ctx: ctx, opt: &opt}
	from, err := newFeed(&opt, &h, leases, done)
	if err != nil {
		return nil, err
	}
	end, err := begin(&opt, from.space)
	if err != nil {
		return nil, err
	}
	defer func() { err = end(err) }()
	load, err := storage.NewLoad(opt.Engine)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, load.Close()) }()
	b := newBuilder(&opt, load, h.Floor, leases, from.layout)
	result := b.result
	if err = from.each(b.add); err == nil {
		err = b.finish()
	}
	if err == nil {
		done.begin(StepCheck, b.written)
		err = check(load, b.sum, done)
	}
	if err != nil {
		return nil, err
	}
	ranges, values, err := opt.Finish(result)
	if err != nil {
		return nil, err
	}
	return result, load.Finish(ranges, values)
}

func (opt *Options) setDefaults() {
	if opt.Engine.FS == nil {
		opt.Engine.FS = vfs.Default
	}
	if opt.Progress == nil {
		opt.Progress = func(Progress) {}
	}
	opt.RunBytes = cmp.Or(opt.RunBytes, runBytesDefault)
	opt.RangeBytes = cmp.Or(opt.RangeBytes, rangeBytesDefault)
}

// lockName is a file in the scratch directory, which only one restore at a time may use.
const lockName = "LOCK"

// begin prepares the directories, if the disk has space. The function that it returns has to be called with
// the result of the restore. It removes the scratch directory, or what the restore has left.
func begin(opt *Options, space int64) (end func(error) error, err error) {
	fs := opt.Engine.FS
	_, err = fs.Stat(opt.Scratch)
	begun := err == nil // an earlier restore did not finish
	if err := storage.MakeDir(fs, opt.Scratch); err != nil {
		return nil, err
	}
	lock, err := fs.Lock(fs.PathJoin(opt.Scratch, lockName))
	if err != nil {
		return nil, fmt.Errorf("another import is using %s (%w): wait for it, or stop it", opt.Scratch, err)
	}
	err = clearUnfinished(opt)
	if err == nil {
		err = checkSpace(opt, space)
	}
	if err != nil {
		err = errors.Join(err, lock.Close())
		if !begun {
			err = errors.Join(err, fs.RemoveAll(opt.Scratch))
		}
		return nil, err
	}
	return func(err error) error {
		if err != nil {
			return errors.Join(err, clearUnfinished(opt), lock.Close())
		}
		return errors.Join(lock.Close(), fs.RemoveAll(opt.Scratch))
	}, nil
}

// clearUnfinished removes the files of an unfinished restore, except for the scratch directory itself.
func clearUnfinished(opt *Options) error {
	fs := opt.Engine.FS
	if _, err := fs.Stat(fs.PathJoin(opt.Engine.Dir, storage.CreatingName)); err == nil {
		if err := fs.RemoveAll(opt.Engine.Dir); err != nil {
			return err
		}
	}
	names, err := fs.List(opt.Scratch)
	for _, name := range names {
		if name != lockName {
			err = errors.Join(err, fs.RemoveAll(fs.PathJoin(opt.Scratch, name)))
		}
	}
	return err
}

func checkSpace(opt *Options, need int64) error {
	free, fs := opt.Engine.DiskFree, opt.Engine.FS
	if free == nil {
		dir := opt.Engine.Dir
		for _, err := fs.Stat(dir); err != nil && fs.PathDir(dir) != dir; _, err = fs.Stat(dir) {
			dir = fs.PathDir(dir)
		}
		free = func() (uint64, uint64, error) {
			u, err := fs.GetDiskUsage(dir)
			return u.AvailBytes, u.TotalBytes, err
		}
	}
	left, total, err := free()
	if err != nil || total == 0 { // the file system does not report its size
		return nil
	}
	if uint64(need) > left {
		return &SpaceError{Dir: opt.Engine.Dir, Need: uint64(need), Free: left}
	}
	return nil
}

// check reads the tables back, and compares the sum of their versions' hashes with that of the versions written.
func check(load *storage.Load, want uint64, done *meter) error {
	view, err := load.Ingest()
	if err != nil {
		return err
	}
	defer view.Close()
	got, stop := uint64(0), error(nil)
	err = view.Versions(ids.UserSpace, 0, 1<<63-1, func(key []byte, v *storage.Version) bool {
		got += sum(&Version{Key: ids.EtcdKey(key), Version: *v})
		stop = done.add(len(key) + len(v.Value))
		return stop == nil
	})
	if err = errors.Join(err, stop); err == nil && got != want {
		err = damagedError("the tables")
	}
	return err
}

func damagedError(what string) error {
	return fmt.Errorf("%s differ from what was written to them: "+
		"check the disk and the memory of this machine", what)
}

// headerSize is the size of a version without its key and value. It counts toward the size of a range, so changing it
// would make releases split the same backup at different keys.
const headerSize = 45

// sum returns a hash of a version. The sum of these hashes does not depend on their order.
func sum(v *Version) uint64 {
	var h [headerSize]byte
	binary.LittleEndian.PutUint32(h[0:], uint32(len(v.Key)))
	binary.LittleEndian.PutUint32(h[4:], uint32(len(v.Value)))
	binary.LittleEndian.PutUint64(h[8:], uint64(v.Mod))
	binary.LittleEndian.PutUint32(h[16:], v.Op)
	if v.Tombstone {
		h[20] = 1
	}
	binary.LittleEndian.PutUint64(h[21:], uint64(v.Create))
	binary.LittleEndian.PutUint64(h[29:], uint64(v.Version.Version))
	binary.LittleEndian.PutUint64(h[37:], uint64(v.Lease))
	d := xxhash.Sum64(h[:])
	return d ^ xxhash.Sum64(v.Key)*3 ^ xxhash.Sum64(v.Value)*5
}

// meter reports progress, and ends the work when its context ends.
type meter struct {
	ctx  context.Context
	opt  *Options
	at   Progress
	next int64
}

const progressBytes = 1 << 20

// begin begins the next step.
func (m *meter) begin(s Step, total int64) { m.at, m.next = Progress{Step: s, Total: total}, 0 }

func (m *meter) add(n int) error {
	if m.at.Done += int64(n); m.at.Done < m.next {
		return nil
	}
	m.next = m.at.Done + progressBytes
	m.opt.Progress(m.at)
	return m.ctx.Err()
}

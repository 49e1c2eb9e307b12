package storage

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Progress tells how far an engine has come, and stores what its node knows of the progress of its peers. Together
// they reveal a directory that was rolled back.
//
// A position is a sequence number of Pebble, which counts all records ever written. So it costs no write, and it also
// rises under releases that know nothing of it.
type Progress struct {
	e      *Engine
	opened uint64
	synced atomic.Uint64
}

func (p *Progress) open(e *Engine) error {
	// Pebble reveals its sequence number only to a committed batch.
	b := dbOf(e).NewBatch()
	defer b.Close()
	err := e.guard(func() error { return errors.Join(b.LogData(nil, nil), b.Commit(pebble.NoSync)) })
	p.e, p.opened = e, uint64(b.SeqNum())
	return err
}

// Opened returns the position at which the engine was opened.
func (p *Progress) Opened() uint64 { return p.opened }

// Synced returns the position after this process's last synced write, or 0. No crash leads to a lower Opened.
func (p *Progress) Synced() uint64 { return p.synced.Load() }

func (p *Progress) noteSynced(b *Batch) {
	pb := batchOf(b)
	if pb.Count() == 0 {
		return // recovery skips it, and its number may include an ingestion that is not durable yet
	}
	for end := uint64(pb.SeqNum()) + uint64(pb.Count()); ; {
		if old := p.synced.Load(); end <= old || p.synced.CompareAndSwap(old, end) {
			return
		}
	}
}

// peersName names both a node value and a file. The file has a length and a checksum, followed by the value.
const (
	peersName      = "PEERS"
	peersHeaderLen = 8
)

// SavePeers stores a value twice, without a sync. The copy in the engine becomes durable with the next synced write,
// but until then Pebble keeps it in memory. The copy in a file covers that time, which on an idle node has no end.
func (p *Progress) SavePeers(value []byte) error {
	e := p.e
	b := e.NewBatch()
	defer b.Close()
	b.set(appendNodeKey(nil, peersName), value)
	if err := b.Commit(false); err != nil {
		return err
	}
	f, err := e.fs.OpenReadWrite(e.fs.PathJoin(e.dir, peersName), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	header := binary.BigEndian.AppendUint32(nil, uint32(len(value)))
	header = binary.BigEndian.AppendUint32(header, crc32.ChecksumIEEE(value))
	_, err = f.WriteAt(append(header, value...), 0) // in place, so that the file system has nothing to journal
	return errors.Join(err, f.Close())
}

// LoadPeers returns the intact copies of SavePeers. After a crash, either can be the newer one.
func (p *Progress) LoadPeers() (copies [][]byte, err error) {
	e := p.e
	if value, ok, err := e.GetNodeValue(peersName); err != nil {
		return nil, err
	} else if ok {
		copies = append(copies, value)
	}
	f, err := e.fs.Open(e.fs.PathJoin(e.dir, peersName))
	if errors.Is(err, fs.ErrNotExist) {
		return copies, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(f)
	if err != nil || len(data) < peersHeaderLen {
		return copies, err
	}
	size, sum, value := binary.BigEndian.Uint32(data), binary.BigEndian.Uint32(data[4:]), data[peersHeaderLen:]
	if uint64(size) <= uint64(len(value)) && crc32.ChecksumIEEE(value[:size]) == sum {
		copies = append(copies, value[:size])
	}
	return copies, nil
}

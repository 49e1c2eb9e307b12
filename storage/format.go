package storage

import (
	"encoding/binary"
	"sync/atomic"
)

// The format version covers the layout and its records, and is stored under nodeKey(formatName). A release refuses a
// version that it does not know, so an engine keeps the lowest one that describes its content.
const (
	formatInline  = 1
	formatBlobs   = 2 // large values may be in blob files; since 0.2.0
	formatLinks   = 3 // records may have a link to their predecessor; since 0.4.0
	formatVersion = formatLinks
	formatName    = "format"

	// smallBlobsName is a value of the node that SeparateSmallValues sets to 1. Earlier releases ignore it.
	smallBlobsName = "small-blobs"
)

// Format is the format version of an engine. It never falls.
type Format struct {
	e       *Engine
	version atomic.Uint64 // is durable
	raising chan struct{} // admits one call of raise, so that a lower version cannot overwrite a higher one

	smallBlobs atomic.Bool // is durable
}

// SeparateSmallValues lowers the size from which values are stored in blob files, also after a restart. It implies
// EnableLinks. Release 0.7.0 can read such files, but would let their garbage fill its disk or quota.
func (f *Format) SeparateSmallValues() error {
	if err := f.EnableLinks(); err != nil {
		return err
	}
	if f.smallBlobs.Load() {
		return nil
	}
	if err := f.e.SetNodeValue(smallBlobsName, []byte{1}); err != nil {
		return err
	}
	f.smallBlobs.Store(true)
	return nil
}

// EnableLinks allows records with a link to their predecessor, and blob files. Releases before 0.4.0 then refuse the
// directory. The engine also does this before it stores such a record from another node, which may have learned
// sooner that the upgrade is finished.
func (f *Format) EnableLinks() error { return f.raise(formatLinks) }

// Links reports whether new versions may have a link.
func (f *Format) Links() bool { return f.has(formatLinks) }

func (f *Format) has(version uint64) bool { return f.version.Load() >= version }

func (f *Format) raise(version uint64) error {
	if f.has(version) {
		return nil
	}
	f.raising <- struct{}{}
	defer func() { <-f.raising }()
	if f.has(version) {
		return nil
	}
	if err := f.e.SetNodeValue(formatName, binary.AppendUvarint(nil, version)); err != nil {
		return err
	}
	f.version.Store(version)
	return nil
}

// admit raises the format if a record requires it.
func (f *Format) admit(engineKey, record []byte) error {
	if engineKey[0] == classUser && len(record) > 0 && record[0]&(flagPrev|flagUnbroken) != 0 {
		return f.EnableLinks()
	}
	return nil
}

// admitWrites is admit for the records of a valid write set.
func (f *Format) admitWrites(writeSet []byte) error {
	if f.Links() {
		return nil
	}
	r, err := readWrites(writeSet)
	for more := true; more && err == nil; {
		var key, record []byte
		if _, key, record, more, err = r.next(); more {
			err = f.admit(key, record)
		}
	}
	return err
}

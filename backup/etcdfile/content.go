package etcdfile

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/internal/order"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/protoscan"
	"google.golang.org/protobuf/encoding/protowire"
)

// Content is what a file says about itself, without its versions.
type Content struct {
	// Release is the release of etcd that the cluster had, such as "3.6"; "" if the file does not say it.
	Release string
	// First and Last are the revisions of the first and the last version in the file; 0 if it has none.
	First, Last ids.Revision
	// Finished and Scheduled are the revisions of the last compaction that ended, and of the last one that
	// began. They differ if etcd was stopped during a compaction. 0: there was none.
	Finished, Scheduled ids.Revision
	// Applied is the index of the last log entry whose effects are in the file.
	Applied uint64
	Leases  []Lease
	Auth    Auth
	Alarms  int
	// Settings are as in Meta.
	Settings map[string][]byte
}

// Content reads everything but the versions.
func (f *File) Content() (*Content, error) {
	c := &Content{}
	storage, cluster := "", ""
	err := errors.Join(
		f.Records(metaBucket, func(key, value []byte) (err error) {
			switch string(key) {
			case "consistent_index":
				c.Applied, err = number(key, value)
			case "finishedCompactRev":
				c.Finished, err = mainOf(key, value)
			case "scheduledCompactRev":
				c.Scheduled, err = mainOf(key, value)
			case "storageVersion":
				storage = string(value)
			}
			return err
		}),
		f.Records("cluster", func(key, value []byte) error {
			if string(key) == "clusterVersion" {
				cluster = string(value)
			}
			return nil
		}),
		f.Records("lease", func(_, value []byte) error {
			l, err := parseLease(value)
			c.Leases = append(c.Leases, l)
			return err
		}),
		f.Records("alarm", func(_, _ []byte) error { c.Alarms++; return nil }),
	)
	if err == nil {
		c.Auth, err = f.auth()
	}
	if err == nil {
		err = f.readNamespaces(c)
	}
	if err == nil {
		err = cmp.Or(f.readTenants(&c.Auth), f.readDeletedNames(&c.Auth), f.readRetired(&c.Auth))
	}
	if err == nil {
		err = cmp.Or(f.readFloors(&c.Auth), f.readSettings(c))
	}
	if err != nil {
		return nil, err
	}
	if parts := strings.SplitN(cmp.Or(cluster, storage), ".", 3); len(parts) > 1 {
		c.Release = parts[0] + "." + parts[1]
	}
	if c.First, err = f.edge(false); err == nil {
		c.Last, err = f.edge(true)
	}
	return c, err
}

func number(key, value []byte) (uint64, error) {
	if len(value) != 8 {
		return 0, damaged("%s has %d bytes", key, len(value))
	}
	return binary.BigEndian.Uint64(value), nil
}

func mainOf(key, value []byte) (ids.Revision, error) {
	r, ok := parseRevision(value)
	if !ok && !bytes.Equal(value, Revision{}.Append(nil)) { // etcd accepts and stores a compaction at 0
		return 0, damaged("%s is not a valid revision: %x", key, value)
	}
	return r.Main, nil
}

// Buckets returns the names of all buckets, in order.
func (f *File) Buckets() []string { return slices.Sorted(maps.Keys(f.buckets)) }

// Size returns the size of the pages in use.
func (f *File) Size() int64 { return int64(f.pages) * int64(f.pageSize) }

// Records calls fn for each record of a bucket, which may be missing. Key and value are valid only during the
// call.
func (f *File) Records(name string, fn func(key, value []byte) error) error {
	b, ok := f.buckets[name]
	if !ok {
		return nil
	}
	return f.walk(b, func(_ uint32, key, value []byte) error { return fn(key, value) })
}

// edge returns the revision of the first or the last version; 0 if there is none.
func (f *File) edge(last bool) (ids.Revision, error) {
	b := f.buckets[KeyBucket]
	p, id := b.inline, b.root
	var buffer []byte
	for depth := 0; ; depth++ {
		if id != 0 {
			var err error
			if p, err = f.page(id, &buffer); err != nil {
				return 0, err
			}
		}
		if len(p) < pageHeaderSize || depth == depthMax {
			return 0, damaged("page %d: truncated page, or tree too deep", id)
		}
		n := int(binary.LittleEndian.Uint16(p[10:]))
		if n == 0 {
			return 0, nil
		}
		at := pageHeaderSize
		if last {
			at += (n - 1) * elementSize
		}
		if at+elementSize > len(p) {
			return 0, damaged("page %d: invalid element count %d", id, n)
		}
		e := p[at:][:elementSize]
		if binary.LittleEndian.Uint16(p[8:]) == branchPage {
			id = binary.LittleEndian.Uint64(e[8:])
			continue
		}
		from := uint64(at) + uint64(binary.LittleEndian.Uint32(e[4:]))
		to := from + uint64(binary.LittleEndian.Uint32(e[8:]))
		if to > uint64(len(p)) {
			return 0, damaged("page %d: a record extends past the page", id)
		}
		r, ok := parseRevision(p[from:to])
		if !ok {
			return 0, damaged("page %d: invalid revision %x", id, p[from:to])
		}
		return r.Main, nil
	}
}

// Versions calls fn for each version, in the order of revisions. A tombstone has a key only. record is the
// version as the file has it. All of it is valid only during the call.
func (f *File) Versions(fn func(r Revision, kv *KeyValue, record []byte) error) error {
	var kv KeyValue
	return f.walk(f.buckets[KeyBucket], func(_ uint32, key, value []byte) error {
		r, ok := parseRevision(key)
		if !ok {
			return damaged("invalid revision %x", key)
		}
		if len(value) == 0 {
			return nil // `etcdutl snapshot restore --bump-revision` and a tenant's snapshot raise the revision with an empty record
		}
		if !kv.parse(value) || !r.Tombstone && !order.ValidRecord(r.Main, kv.Create, kv.Version) {
			return damaged("failed to decode the key at revision %d", r.Main)
		}
		return fn(r, &kv, value)
	})
}

// parseRevision is the reverse of Revision.Append.
func parseRevision(key []byte) (r Revision, ok bool) {
	if len(key) == revisionSize+1 && key[revisionSize] == 't' {
		r.Tombstone, key = true, key[:revisionSize]
	}
	if len(key) != revisionSize || key[8] != '_' {
		return r, false
	}
	sub := binary.BigEndian.Uint64(key[9:])
	r.Main, r.Sub = ids.Revision(binary.BigEndian.Uint64(key)), uint32(sub)
	return r, r.Main > 0 && uint64(r.Sub) == sub
}

// parse reads a record. The fields alias it.
func (kv *KeyValue) parse(record []byte) bool {
	*kv = KeyValue{}
	return protoscan.Fields(record, func(field protowire.Number, n uint64, b []byte) {
		switch field {
		case fieldKey:
			kv.Key = b
		case fieldCreate:
			kv.Create = ids.Revision(n)
		case fieldMod:
			kv.Mod = ids.Revision(n)
		case fieldVersion:
			kv.Version = int64(n)
		case fieldValue:
			kv.Value = b
		case fieldLease:
			kv.Lease = int64(n)
		}
	})
}

func parseLease(record []byte) (l Lease, err error) {
	ok := protoscan.Fields(record, func(field protowire.Number, n uint64, b []byte) {
		switch field {
		case 1:
			l.ID = int64(n)
		case 2:
			l.TTL = int64(n)
		case fieldOwnerUser:
			l.Owner.User = string(b)
		case fieldOwnerNamespace:
			l.Owner.Namespace = string(b)
		}
	})
	if !ok || l.ID == 0 {
		return l, damaged("failed to decode lease %x", record)
	}
	return l, nil
}

// Sum is the checksum of a file.
type Sum struct {
	SHA256 [sha256.Size]byte // of all pages
	// Saved says that a checksum stands behind the last page, as in files of `etcdctl snapshot save`, and
	// Right that it is the same.
	Saved, Right bool
}

// ReadSum computes the checksum of a file. progress may be nil; it gets the bytes read so far, and may end
// the reading.
func ReadSum(in io.ReaderAt, size int64, progress func(done int64) error) (s Sum, err error) {
	pages := size
	if size%512 == sha256.Size {
		s.Saved, pages = true, size-sha256.Size
	}
	h, buffer := sha256.New(), make([]byte, 1<<20)
	for at := int64(0); at < pages; {
		b := buffer[:min(int64(len(buffer)), pages-at)]
		if err := readFull(in, b, at); err != nil {
			return s, err
		}
		_, _ = h.Write(b)
		at += int64(len(b))
		if progress != nil {
			if err := progress(at); err != nil {
				return s, err
			}
		}
	}
	h.Sum(s.SHA256[:0])
	if s.Saved {
		saved := make([]byte, sha256.Size)
		if err := readFull(in, saved, pages); err != nil {
			return s, err
		}
		s.Right = bytes.Equal(saved, s.SHA256[:])
	}
	return s, nil
}

package etcdfile

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"slices"
)

// Bucket is a small bucket, in memory. Its records may be in any order.
type Bucket struct {
	Name    string
	Records []Record
}

// Record is a key and its value.
type Record struct {
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
}

const (
	// KeyBucket is the bucket with the versions of all keys.
	KeyBucket  = "key"
	metaBucket = "meta"
)

// StorageVersion is what a file says about its format. etcd 3.6 refuses a greater one, and 3.7 raises it.
const StorageVersion = "3.6.0"

// Layout says where the parts of a file will be, before the first byte is written.
type Layout struct {
	root  uint64 // page of the root bucket
	pages uint64
}

// Size returns the size of the file, with the checksum behind the last page.
func (l Layout) Size() int64 { return int64(l.pages)*pageSize + sha256.Size }

// Measure returns the layout of a file. versions calls add for each version, in the order of their revisions,
// with the length of the record that Write will get.
func Measure(buckets []Bucket, versions func(add func(r Revision, length int) error) error) (Layout, error) {
	p := &pages{next: 2}
	root, err := build(p, buckets, func(t *tree) error {
		var key [revisionSize + 1]byte
		return versions(
			func(r Revision, length int) error { return t.add(0, r.Append(key[:0]), nil, length) },
		)
	})
	return Layout{root: root, pages: p.next}, err
}

// Write writes the file. versions calls add for each version, in the same order. The record is not used after
// add has returned.
func (l Layout) Write(
	w io.Writer,
	buckets []Bucket,
	versions func(add func(r Revision, record []byte) error) error,
) error {
	sum := sha256.New()
	out := io.MultiWriter(w, sum)
	for transaction := range uint64(2) {
		if _, err := out.Write(l.meta(transaction)); err != nil {
			return err
		}
	}
	p := &pages{next: 2, out: out}
	root, err := build(p, buckets, func(t *tree) error {
		var key [revisionSize + 1]byte
		return versions(
			func(r Revision, record []byte) error { return t.add(0, r.Append(key[:0]), record, len(record)) },
		)
	})
	if err != nil {
		return err
	}
	if root != l.root || p.next != l.pages {
		return fmt.Errorf("the file has %d pages, expected %d", p.next, l.pages)
	}
	_, err = w.Write(sum.Sum(nil))
	return err
}

// build writes all buckets, then the root bucket, which names them.
func build(p *pages, buckets []Bucket, versions func(*tree) error) (root uint64, err error) {
	type child struct {
		name string
		root uint64
	}
	children := make([]child, 0, len(buckets)+1)
	t := newTree(p)
	if err := versions(t); err != nil {
		return 0, err
	}
	at, err := t.finish()
	if err != nil {
		return 0, err
	}
	children = append(children, child{KeyBucket, at})
	for _, b := range buckets {
		if at, err = writeBucket(p, b); err != nil {
			return 0, err
		}
		children = append(children, child{b.Name, at})
	}
	slices.SortFunc(children, func(a, b child) int { return bytes.Compare([]byte(a.name), []byte(b.name)) })
	t = newTree(p)
	for _, c := range children {
		value := make([]byte, 16)
		binary.LittleEndian.PutUint64(value, c.root)
		if err := t.add(flagsOf(c.name), []byte(c.name), value, len(value)); err != nil {
			return 0, err
		}
	}
	return t.finish()
}

func writeBucket(p *pages, b Bucket) (root uint64, err error) {
	t := newTree(p)
	for _, r := range sortedRecords(b.Records) {
		if err := t.add(0, r.Key, r.Value, len(r.Value)); err != nil {
			return 0, err
		}
	}
	return t.finish()
}

// The first bytes of a meta page's content.
const (
	magic         = 0xED0CDAED
	formatVersion = 2
	// metaSize is the length of that content, with its checksum.
	metaSize = 64
)

// noFreeList says that the file has no list of free pages. bbolt then looks for them itself.
const noFreeList = 1<<64 - 1

// meta returns a meta page. There are two, of transactions 0 and 1, and the later one counts.
func (l Layout) meta(transaction uint64) []byte {
	b := make([]byte, pageSize)
	putHeader(b, transaction, metaPage, 0, 0)
	m := binary.LittleEndian.AppendUint32(b[pageHeaderSize:pageHeaderSize], magic)
	m = binary.LittleEndian.AppendUint32(m, formatVersion)
	m = binary.LittleEndian.AppendUint32(m, pageSize)
	m = binary.LittleEndian.AppendUint32(m, 0)
	for _, v := range []uint64{l.root, 0, noFreeList, l.pages, transaction} {
		m = binary.LittleEndian.AppendUint64(m, v)
	}
	sum := fnv.New64a()
	_, _ = sum.Write(m)
	binary.LittleEndian.AppendUint64(m, sum.Sum64())
	return b
}

package etcdfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

const (
	pageSize       = 4096
	pageHeaderSize = 16
	elementSize    = 16 // of a leaf and of a branch
)

// The kinds of pages, and the flag of a record that is a bucket.
const (
	branchPage = 1
	leafPage   = 2
	metaPage   = 4
	bucketFlag = 1
)

// pages writes pages one after the other. Without a writer it only counts them.
type pages struct {
	out  io.Writer // nil: the file is being measured
	next uint64    // id of the next page
	buf  []byte
}

// tree is a bucket that grows from its least key to its greatest. levels[0] is the open leaf, levels[i] the
// open branch above it. No level is empty, but the leaf of an empty bucket.
type tree struct {
	p      *pages
	levels []*openPage
	keys   ascending
}

// ascending checks that the keys of a bucket rise, both when they are written and when they are read.
type ascending struct {
	last []byte
	some bool // last is set
}

// add appends a key to the sequence, and reports whether it is in order.
func (a *ascending) add(key []byte) bool {
	if a.some && bytes.Compare(a.last, key) >= 0 {
		return false
	}
	a.last = append(a.last[:0], key...)
	a.some = true
	return true
}

// openPage collects the elements of a page until it is full.
type openPage struct {
	elements []element
	size     int    // of the page
	data     []byte // keys and values, one after the other; while the file is measured, keys only
}

// element is a record of a leaf, or a child of a branch.
type element struct {
	flags      uint32
	key, value int    // lengths
	child      uint64 // of a branch: the page
}

func newTree(p *pages) *tree { return &tree{p: p, levels: []*openPage{{size: pageHeaderSize}}} }

// add adds a record. While the file is measured, the value may be nil, and only its length counts.
func (t *tree) add(flags uint32, key, value []byte, length int) error {
	if !t.keys.add(key) {
		return fmt.Errorf("failed to write the file: record %.100q is repeated or out of order", key)
	}
	return t.put(0, element{flags: flags, key: len(key), value: length}, key, value)
}

func (t *tree) put(level int, e element, key, value []byte) error {
	if level == len(t.levels) {
		t.levels = append(t.levels, &openPage{size: pageHeaderSize})
	}
	o := t.levels[level]
	size := elementSize + e.key + e.value
	if len(o.elements) > 0 && o.size+size > pageSize {
		if err := t.close(level); err != nil {
			return err
		}
	}
	o.elements = append(o.elements, e)
	o.size += size
	o.data = append(append(o.data, key...), value...)
	return nil
}

// close writes the open page of a level, and names it one level up.
func (t *tree) close(level int) error {
	o := t.levels[level]
	id, err := t.write(level)
	if err != nil {
		return err
	}
	first := o.elements[0].key
	if err := t.put(level+1, element{key: first, child: id}, o.data[:first], nil); err != nil {
		return err
	}
	o.elements, o.data, o.size = o.elements[:0], o.data[:0], pageHeaderSize
	return nil
}

// finish writes what is open, and returns the root page.
func (t *tree) finish() (root uint64, err error) {
	for level := 0; level < len(t.levels)-1; level++ {
		if err := t.close(level); err != nil {
			return 0, err
		}
	}
	return t.write(len(t.levels) - 1)
}

// write writes the open page of a level, with the further pages that a long record needs.
func (t *tree) write(level int) (id uint64, err error) {
	o, p := t.levels[level], t.p
	id = p.next
	n := (o.size + pageSize - 1) / pageSize
	p.next += uint64(n)
	if p.out == nil {
		return id, nil
	}
	if cap(p.buf) < n*pageSize {
		p.buf = make([]byte, n*pageSize)
	}
	b := p.buf[:n*pageSize]
	kind := uint16(leafPage)
	if level > 0 {
		kind = branchPage
	}
	putHeader(b, id, kind, len(o.elements), n-1)
	own, at := pageHeaderSize, pageHeaderSize+len(o.elements)*elementSize
	clear(b[at+copy(b[at:], o.data):])
	for _, e := range o.elements {
		if level == 0 {
			binary.LittleEndian.PutUint32(b[own:], e.flags)
			binary.LittleEndian.PutUint32(b[own+4:], uint32(at-own))
			binary.LittleEndian.PutUint32(b[own+8:], uint32(e.key))
			binary.LittleEndian.PutUint32(b[own+12:], uint32(e.value))
		} else {
			binary.LittleEndian.PutUint32(b[own:], uint32(at-own))
			binary.LittleEndian.PutUint32(b[own+4:], uint32(e.key))
			binary.LittleEndian.PutUint64(b[own+8:], e.child)
		}
		own, at = own+elementSize, at+e.key+e.value
	}
	_, err = p.out.Write(b)
	return id, err
}

func putHeader(b []byte, id uint64, kind uint16, elements, further int) {
	binary.LittleEndian.PutUint64(b, id)
	binary.LittleEndian.PutUint16(b[8:], kind)
	binary.LittleEndian.PutUint16(b[10:], uint16(elements))
	binary.LittleEndian.PutUint32(b[12:], uint32(further))
}

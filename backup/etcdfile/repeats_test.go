package etcdfile

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// withRepeat returns a file as release 0.7.0 could write it: revision 3 occurs twice, with the given values.
func withRepeat(t *testing.T, first, second []byte) []byte {
	t.Helper()
	const placeholder = 0x7f // an ordinal that keeps the copies in order while they are written
	record := func(r ids.Revision, value []byte) []byte {
		kv := KeyValue{Key: fmt.Append(nil, r), Create: r, Mod: r, Version: 1, Value: value}
		return kv.Append(nil)
	}
	file := write(t, []version{
		{r: Revision{Main: 2}, record: record(2, nil)},
		{r: Revision{Main: 3}, record: record(3, first)},
		{r: Revision{Main: 3, Sub: placeholder}, record: record(3, second)},
		{r: Revision{Main: 4}, record: record(4, nil)},
	}, new(Meta).Buckets())
	return bytes.ReplaceAll(file, Revision{Main: 3, Sub: placeholder}.Append(nil), Revision{Main: 3}.Append(nil))
}

func TestRepeatedVersions(t *testing.T) {
	for _, size := range []int{10, 2 * pageSize} { // in one page, and in two
		value, other := bytes.Repeat([]byte("a"), size), bytes.Repeat([]byte("b"), size)
		file := withRepeat(t, value, value)
		f, err := Open(bytes.NewReader(file), int64(len(file)))
		if err != nil || f.Repeats() {
			t.Fatal(err)
		}
		versions := 0
		err = f.Versions(func(Revision, *KeyValue, []byte) error {
			versions++
			return nil
		})
		if err != nil || versions != 3 || !f.Repeats() {
			t.Errorf("equal copies of %d bytes: %d versions, repeats %v: %v", size, versions, f.Repeats(), err)
		}
		if _, _, err := readAll(withRepeat(t, value, other)); err == nil {
			t.Errorf("different copies of %d bytes were accepted", size)
		}

		copy(file[pageSize:], Layout{root: f.root, pages: f.pages}.meta(3)) // as after a write by etcd
		if _, _, err := readAll(file); err == nil {
			t.Errorf("copies of %d bytes were accepted in a file of etcd", size)
		}
	}
}

func TestWriterRejectsRepeatedKeys(t *testing.T) {
	m := Meta{Leases: []Lease{{ID: 7, TTL: 1}, {ID: 7, TTL: 1}}}
	if _, err := Measure(m.Buckets(), func(func(Revision, int) error) error { return nil }); err == nil {
		t.Error("a lease was written twice")
	}
}

package etcdwal

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

type record struct {
	kind uint64
	data []byte
}

func numbers(values ...uint64) (b []byte) {
	for i, v := range values {
		b = protowire.AppendVarint(protowire.AppendTag(b, protowire.Number(i+1), protowire.VarintType), v)
	}
	return b
}

func field(b []byte, n protowire.Number, data []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, n, protowire.BytesType), data)
}

func entry(term, index uint64) record    { return record{typeEntry, numbers(0, term, index)} }
func commit(term, index uint64) record   { return record{typeState, numbers(term, 0, index)} }
func snapshot(term, index uint64) record { return record{typeSnapshot, numbers(index, term)} }

func segment(records ...record) (file []byte) {
	crc := uint32(0)
	for _, r := range append([]record{{typeMetadata, numbers(1, 2)}}, records...) {
		crc = crc32.Update(crc, castagnoli, r.data)
		b := field(numbers(r.kind, uint64(crc)), 3, r.data)
		file = append(binary.LittleEndian.AppendUint64(file, uint64(len(b))), b...)
	}
	return file
}

func write(t testing.TB, dir string, file []byte) {
	if err := os.WriteFile(filepath.Join(dir, "0000000000000000-0000000000000000.wal"), file, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestRead(t *testing.T) {
	for name, tc := range map[string]struct {
		records                        []record
		after, entries, last, snapshot uint64
		err                            error
	}{
		"overwritten":            {records: []record{entry(3, 2)}, entries: 2, last: 2},
		"local snapshot":         {records: []record{snapshot(2, 1)}, entries: 3, last: 3, snapshot: 1},
		"uncommitted snapshot":   {records: []record{snapshot(2, 9)}, entries: 3, last: 3},
		"ignored after restart":  {records: []record{snapshot(2, 9), entry(2, 4), commit(2, 4)}, entries: 4, last: 4},
		"snapshot of the leader": {records: []record{snapshot(2, 9), entry(2, 10), commit(2, 9)}, after: 9, entries: 1, last: 10, snapshot: 9},
		"before that snapshot":   {records: []record{snapshot(2, 9), commit(2, 9)}, after: 3, err: ErrGap},
		"missing entry":          {records: []record{entry(2, 5)}, err: ErrGap},
	} {
		dir := t.TempDir()
		write(t, dir, segment(append([]record{entry(2, 1), entry(2, 2), entry(2, 3), commit(2, 1)}, tc.records...)...))
		l, err := Read(dir, tc.after)
		if !errors.Is(err, tc.err) ||
			err == nil && (uint64(len(l.Entries)) != tc.entries || l.LastIndex != tc.last || l.Snapshot() != tc.snapshot) {
			t.Errorf("%s: %+v, %v", name, l, err)
		}
	}
}

// FuzzLog reads arbitrary bytes as a segment, and as records with valid checksums: type(1) length(1) data.
func FuzzLog(f *testing.F) {
	records := []record{entry(2, 1), snapshot(2, 1), {typeEntry, field(numbers(0, 2, 2), 4, field(nil, 2, []byte("PUT")))}, commit(2, 2)}
	var short []byte
	for _, r := range records {
		short = append(append(short, byte(r.kind), byte(len(r.data))), r.data...)
	}
	f.Add(segment(records...), false, uint64(0))
	f.Add(short, true, uint64(1))
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, data []byte, framed bool, after uint64) {
		if framed {
			var records []record
			for len(data) >= 2 {
				n := min(2+int(data[1]), len(data))
				records, data = append(records, record{uint64(data[0]), data[2:n]}), data[n:]
			}
			data = segment(records...)
		}
		write(t, dir, data)
		l, err := Read(dir, after)
		if err != nil {
			if !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrGap) {
				t.Fatal(err)
			}
			return
		}
		for i, e := range l.Entries {
			if e.GetIndex() != after+1+uint64(i) {
				t.Fatalf("entry %d after %d has index %d", i, after, e.GetIndex())
			}
			_, _ = Request(e)
		}
	})
}

// FuzzSnapshot reads arbitrary bytes as a .snap file, as the Raft snapshot in a valid one, and as its v2 store.
func FuzzSnapshot(f *testing.F) {
	of := &raftpb.SnapshotMetadata{Term: new(uint64(2)), Index: new(uint64(5))}
	inSnapshot := func(store []byte) []byte {
		data, _ := proto.Marshal(&raftpb.Snapshot{Data: store, Metadata: of})
		return data
	}
	inFile := func(data []byte) []byte { return field(numbers(uint64(crc32.Checksum(data, castagnoli))), 2, data) }
	store := []byte(`{"Root":{"Children":{"0":{"Children":{"members":null}},"1":{"Value":"v"}}}}`)
	if s, err := parseSnapshot(inFile(inSnapshot(store)), of); err != nil || s.Store.Child("1").Value != "v" {
		f.Fatalf("%+v, %v", s, err)
	}
	f.Add(store)
	f.Add(inSnapshot(store))
	f.Add(inFile(inSnapshot(store)))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, file := range [][]byte{data, inFile(data), inFile(inSnapshot(data))} {
			if s, err := parseSnapshot(file, of); err == nil && s.Store.Child("0", "members", "1") == nil {
				t.Fatal("a missing node is nil")
			}
		}
	})
}

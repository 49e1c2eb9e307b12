package extsort

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// fill adds records whose keys share prefixes, repeat and end in zeros. It returns them in order.
func fill(t *testing.T, s *Sorter, rng *rand.Rand) (want []Record) {
	t.Helper()
	text := func(limit int) []byte {
		b := make([]byte, rng.IntN(limit))
		for i := range b {
			b[i] = byte(rng.IntN(2))
		}
		return b
	}
	prefix := text(4)
	for range 200 {
		key, head, tail := slices.Concat(prefix, text(12)), text(3), text(20)
		if err := s.Add(key, head, tail); err != nil {
			t.Fatal(err)
		}
		want = append(want, Record{Key: key, Value: slices.Concat(head, tail), ValueLen: len(head) + len(tail)})
	}
	slices.SortFunc(want, func(a, b Record) int {
		return slices.CompareFunc([][]byte{a.Key, a.Value}, [][]byte{b.Key, b.Value}, bytes.Compare)
	})
	return want
}

func TestSorts(t *testing.T) {
	for seed := range uint64(18) {
		fs := vfs.NewMem()
		cfg := Config{FS: fs, RunBytes: []int{1, 1000, 1 << 20}[seed%3], Background: seed%2 == 0}
		s := New(cfg)
		want := fill(t, s, rand.New(rand.NewPCG(seed, 0)))
		for _, values := range []bool{false, true, true} {
			each, i, valueBytes := s.Keys, 0, 0
			if values {
				each = s.Records
			}
			err := each(func(r Record) error {
				if !bytes.Equal(r.Key, want[i].Key) || values && !bytes.Equal(r.Value, want[i].Value) || !values && r.Value != nil {
					t.Fatalf("seed %d: record %d is %v, expected %v", seed, i, r, want[i])
				}
				valueBytes += r.ValueLen - want[i].ValueLen
				i++
				return nil
			})
			if err != nil || i != len(want) || valueBytes != 0 {
				t.Fatalf("seed %d: %d records, value lengths off by %d: %v", seed, i, valueBytes, err)
			}
		}
		if files, _ := fs.List(""); (len(files) > 0) != (cfg.RunBytes < 1<<20) {
			t.Errorf("seed %d: %d runs of %d bytes", seed, len(files), cfg.RunBytes)
		}
		s.Close()
	}
}

func TestWriteErrors(t *testing.T) {
	for name, cfg := range map[string]Config{
		"rejected spill":                    {BeforeSpill: func() error { return errors.New("the disk is full") }},
		"missing directory":                 {Dir: "missing"},
		"missing directory, in a goroutine": {Dir: "missing", Background: true},
	} {
		cfg.FS = vfs.NewMem()
		s := New(cfg)
		if errors.Join(s.Add([]byte("a")), s.Add([]byte("b")), s.Add([]byte("c"))) == nil {
			t.Errorf("%s: no error", name)
		}
		s.Close()
	}
}

func TestReadErrors(t *testing.T) {
	fs := vfs.NewMem()
	s := New(Config{FS: fs, RunBytes: 1000})
	defer s.Close()
	fill(t, s, rand.New(rand.NewPCG(1, 0)))
	stop := errors.New("stop")
	if err := s.Records(func(Record) error { return stop }); !errors.Is(err, stop) {
		t.Errorf("an error of the callback: got %v", err)
	}
	for name, content := range map[string][]byte{"truncated": nil, "corrupt length": bytes.Repeat([]byte{0x7f}, 1000)} {
		f, err := fs.Create(s.runs[0].path, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(content); errors.Join(err, f.Close()) != nil {
			t.Fatal("failed to replace the run")
		}
		if err := s.Records(func(Record) error { return nil }); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

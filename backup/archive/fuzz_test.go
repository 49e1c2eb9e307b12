package archive

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// releasedFiles returns files of a backup that a release wrote.
func releasedFiles(f *testing.F, pattern string) (files [][]byte) {
	names, err := filepath.Glob("testdata/9a48ee3/" + pattern)
	if err != nil || len(names) == 0 {
		f.Fatalf("no files match %s: %v", pattern, err)
	}
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err != nil {
			f.Fatal(err)
		}
		files = append(files, data)
	}
	return files
}

func decodePiece(piece []byte) error {
	d, err := newDecoder(bytes.NewReader(piece), nil)
	if err != nil {
		return err
	}
	defer d.close()
	for {
		if ev, err := d.next(); ev == nil {
			return err
		}
	}
}

// FuzzPiece changes the content of a data file before it is compressed, so that the changes reach our decoder. A file
// that is accepted must be rejected once it is truncated or extended.
func FuzzPiece(f *testing.F) {
	compressor, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(windowBytes))
	if err != nil {
		f.Fatal(err)
	}
	decompressor, err := zstd.NewReader(nil)
	if err != nil {
		f.Fatal(err)
	}
	defer decompressor.Close()
	for _, piece := range releasedFiles(f, "data/*/*.zst") {
		content, err := decompressor.DecodeAll(piece, nil)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(content)
	}
	f.Add(binary.AppendUvarint([]byte(pieceMagic), 1<<62))
	f.Fuzz(func(t *testing.T, content []byte) {
		if decodePiece(compressor.EncodeAll(content, nil)) != nil {
			return
		}
		for _, changed := range [][]byte{content[:len(content)-1], append(bytes.Clone(content), 0)} {
			if decodePiece(compressor.EncodeAll(changed, nil)) == nil {
				t.Fatalf("a file of %d bytes is also accepted with %d", len(content), len(changed))
			}
		}
	})
}

// FuzzManifest reads a manifest as it is, and with a valid checksum. In one that is accepted, every key must belong to
// exactly one piece.
func FuzzManifest(f *testing.F) {
	for _, manifest := range releasedFiles(f, "manifests/*.json") {
		f.Add(manifest, []byte("k"), true)
		f.Add(manifest, []byte{0xff}, false)
	}
	f.Fuzz(func(t *testing.T, data, key []byte, sign bool) {
		const name = "manifest"
		if sign && len(data) > 0 {
			data = withChecksum(name, data)
		}
		var m Manifest
		checksummed, err := unmarshal(name, data, &m)
		if err != nil || m.check() != nil || !checksummed && m.checkLegacy() != nil {
			return
		}
		owners := 0
		for i := range m.Pieces {
			if m.Pieces[i].span().Contains(ids.UserKey(key)) {
				owners++
			}
		}
		if owners != 1 {
			t.Fatalf("%d pieces have the key %q", owners, key)
		}
	})
}

// FuzzSummary: each lease in the summary of a piece takes at least three bytes.
func FuzzSummary(f *testing.F) {
	f.Add([]byte{summaryFormat, 100, 4, 2, 1, 5})
	f.Fuzz(func(t *testing.T, data []byte) {
		s, ok := (&Piece{Summary: data}).summary()
		leases := 0
		if ok && s.eachLease(func(int64, attachment) { leases++ }) && 3*leases > len(data) {
			t.Fatalf("%d leases in %d bytes", leases, len(data))
		}
	})
}

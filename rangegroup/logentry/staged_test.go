package logentry

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// An entry omits exactly its staged values. Expand restores the write set, without the writes whose values are lost.
func TestExpand(t *testing.T) {
	for seed := range uint64(200) {
		rng, h := rand.New(rand.NewPCG(seed, 0)), Header{Kind: Steps, TxnFirst: 5, TxnLast: 5}
		all, want := storage.NewWriteSet(), storage.NewWriteSet()
		stored, stagedBytes, lost := map[uint64][]byte{}, 0, 0
		for i := range 1 + rng.Uint64N(8) {
			key := ids.UserKey([]byte{byte(i)})
			v := &storage.Version{Mod: 5, Create: 5, Version: 1, Value: bytes.Repeat(key, 1+rng.IntN(200))}
			if rng.IntN(3) == 0 {
				all.PutVersion(key, v)
			} else {
				h.PutStaged(all, key, v, StagedValue{Lock: key, Attempt: ids.Attempt{Node: 1, Seq: seed}, Index: i})
				if stagedBytes += len(v.Value); rng.IntN(4) == 0 {
					lost++
					continue
				}
			}
			stored[i] = v.Value
			want.PutVersion(key, v)
		}
		data := h.Encode(all.Bytes())
		if _, writes, err := Decode(data); err != nil || len(writes) != all.Len()-stagedBytes {
			t.Fatalf("seed %d: %d bytes of writes, want %d; error %v", seed, len(writes), all.Len()-stagedBytes, err)
		}
		data, missing, err := Expand(data, func(v StagedValue) []byte { return stored[v.Index] })
		if got, writes, _ := Decode(data); err != nil || missing != lost || got.TxnLast != 5 || !bytes.Equal(writes, want.Bytes()) {
			t.Fatalf("seed %d: %d of %d lost values are missing, error %v:\n%x, want\n%x", seed, missing, lost, err, writes, want.Bytes())
		}
	}
}

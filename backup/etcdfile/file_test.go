package etcdfile

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

var seedFlag = flag.Uint64("etcdfile.seed", 0, "repeat the run of this seed (default: derived from TEST_FIRST_SEED)")

type version struct {
	r      Revision
	record []byte
}

// randomVersions returns versions with records of very different lengths, in order.
func randomVersions(rng *rand.Rand) (out []version) {
	n := []int{0, 1, 3, 100, 5000}[rng.IntN(5)]
	lengths := []int{1, 10, 100, 4000, 5000, 300_000}[:1+rng.IntN(6)]
	r := Revision{Main: 1}
	for range n {
		if r.Sub++; rng.IntN(3) > 0 {
			r = Revision{Main: r.Main + 1 + ids.Revision(rng.IntN(2))}
		}
		r.Tombstone = rng.IntN(5) == 0
		record := make([]byte, rng.IntN(lengths[rng.IntN(len(lengths))]))
		for i := range record {
			record[i] = byte(rng.Uint32())
		}
		out = append(out, version{r, record})
	}
	return out
}

func write(t *testing.T, versions []version, buckets []Bucket) []byte {
	t.Helper()
	l, err := Measure(buckets, func(add func(Revision, int) error) error {
		for _, v := range versions {
			if err := add(v.r, len(v.record)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	err = l.Write(&out, buckets, func(add func(Revision, []byte) error) error {
		for _, v := range versions {
			if err := add(v.r, v.record); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || int64(out.Len()) != l.Size() {
		t.Fatalf("%d bytes of %d: %v", out.Len(), l.Size(), err)
	}
	return out.Bytes()
}

// TestFileIsBolts writes random files. bbolt finds no fault in them, reads what was written, and goes on
// writing.
func TestFileIsBolts(t *testing.T) {
	longtest.Skip(t)
	for range 60 {
		seed := *seedFlag
		if seed == 0 {
			seed = longtest.NextSeed(t)
		}
		if err := checkFile(t, seed); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if *seedFlag != 0 {
			return
		}
	}
}

func checkFile(t *testing.T, seed uint64) error {
	rng := rand.New(rand.NewPCG(seed, 1))
	versions := randomVersions(rng)
	meta := Meta{Floor: ids.Revision(rng.IntN(3)), Leases: make([]Lease, rng.IntN(400))}
	for i := range meta.Leases {
		meta.Leases[i] = Lease{ID: rng.Int64(), TTL: 60}
	}
	buckets := meta.Buckets()
	file := write(t, versions, buckets)
	sum := sha256.Sum256(file[:len(file)-sha256.Size])
	if !bytes.Equal(sum[:], file[len(file)-sha256.Size:]) {
		return fmt.Errorf("the checksum is wrong")
	}
	path := filepath.Join(t.TempDir(), "db")
	if err := os.WriteFile(path, file[:len(file)-sha256.Size], 0o600); err != nil {
		return err
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true})
	if err != nil {
		return err
	}
	defer db.Close()
	want := map[string]map[string][]byte{KeyBucket: {}}
	for _, v := range versions {
		want[KeyBucket][string(v.r.Append(nil))] = v.record
	}
	for _, b := range buckets {
		want[b.Name] = map[string][]byte{}
		for _, r := range b.Records {
			want[b.Name][string(r.Key)] = r.Value
		}
	}
	if err := compare(db, want); err != nil {
		return err
	}
	for range 10 {
		err := db.Update(func(tx *bbolt.Tx) error {
			for range 100 {
				b := tx.Bucket([]byte(KeyBucket))
				r := Revision{Main: ids.Revision(rng.IntN(8000))}
				key := r.Append(nil)
				if rng.IntN(2) == 0 {
					delete(want[KeyBucket], string(key))
					if err := b.Delete(key); err != nil {
						return err
					}
					continue
				}
				value := make([]byte, rng.IntN(5000))
				want[KeyBucket][string(key)] = value
				if err := b.Put(key, value); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return compare(db, want)
}

// compare checks every page of a database, and compares its records.
func compare(db *bbolt.DB, want map[string]map[string][]byte) error {
	return db.View(func(tx *bbolt.Tx) error {
		for err := range tx.Check() {
			return err
		}
		buckets := 0
		err := tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			buckets++
			records := 0
			err := b.ForEach(func(k, v []byte) error {
				records++
				if w, ok := want[string(name)][string(k)]; !ok || !bytes.Equal(v, w) {
					return fmt.Errorf("bucket %s has %d bytes at %x, not %d", name, len(v), k, len(w))
				}
				return nil
			})
			if err == nil && records != len(want[string(name)]) {
				err = fmt.Errorf("bucket %s has %d records, not %d", name, records, len(want[string(name)]))
			}
			return err
		})
		if err == nil && buckets != len(want) {
			err = fmt.Errorf("%d buckets, not %d", buckets, len(want))
		}
		return err
	})
}

// TestRecordsAreEtcds compares our encoding of versions with that of etcd's own type.
func TestRecordsAreEtcds(t *testing.T) {
	for _, kv := range []KeyValue{
		{Key: []byte("a")},
		{Key: []byte("a"), Create: 5, Mod: 1 << 40, Version: 3, Value: []byte("v"), Lease: -1},
		{Key: []byte("a"), Create: 5, Mod: 6, Version: 1},
	} {
		want, err := proto.MarshalOptions{Deterministic: true}.Marshal(&mvccpb.KeyValue{
			Key: kv.Key, CreateRevision: int64(kv.Create), ModRevision: int64(kv.Mod), Version: kv.Version,
			Value: kv.Value, Lease: kv.Lease,
		})
		if got := kv.Append(nil); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%+v: %x, not %x (%v)", kv, got, want, err)
		}
	}
}

package etcdfile

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/bbolt"
)

func forSeeds(t *testing.T, n int, f func(rng *rand.Rand) error) {
	t.Helper()
	for range n {
		seed := *seedFlag
		if seed == 0 {
			seed = longtest.NextSeed(t)
		}
		if err := f(rand.New(rand.NewPCG(seed, 2))); err != nil {
			t.Fatalf("-etcdfile.seed=%d: %v", seed, err)
		}
	}
}

// TestReadBolt reads files that bbolt has written, with random changes and any size of pages.
func TestReadBolt(t *testing.T) {
	forSeeds(t, 10, func(rng *rand.Rand) error {
		path := filepath.Join(t.TempDir(), "db")
		size := 1 << (10 + rng.IntN(7))
		db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true, PageSize: size})
		if err != nil {
			return err
		}
		want := map[string]map[string]string{KeyBucket: {}, "lease": {}, "empty": {}}
		for range 1 + rng.IntN(6) {
			if err := db.Update(func(tx *bbolt.Tx) error { return change(rng, tx, want) }); err != nil {
				return err
			}
		}
		if err := db.Close(); err != nil {
			return err
		}
		file, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		transaction := func(at int) uint64 { return binary.LittleEndian.Uint64(file[at+pageHeaderSize+48:]) }
		if transaction(0) < transaction(size) {
			clear(file[:100]) // the second page alone is enough, if it is the newer one
		}
		f, err := Open(bytes.NewReader(file), int64(len(file)))
		if err != nil {
			return fmt.Errorf("pages of %d: %w", size, err)
		}
		return compareWith(f, want)
	})
}

func change(rng *rand.Rand, tx *bbolt.Tx, want map[string]map[string]string) error {
	for name, records := range want {
		b, err := tx.CreateBucketIfNotExists([]byte(name))
		if err != nil {
			return err
		}
		n := map[string]int{KeyBucket: 600, "lease": 3}[name]
		for range n {
			r := Revision{Main: ids.Revision(1 + rng.IntN(5000))}
			key := string(r.Append(nil))
			if rng.IntN(4) == 0 {
				delete(records, key)
				err = b.Delete([]byte(key))
			} else {
				records[key] = string(bytes.Repeat([]byte{byte(n)}, rng.IntN(300)+rng.IntN(2)*rng.IntN(9000)))
				err = b.Put([]byte(key), []byte(records[key]))
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func compareWith(f *File, want map[string]map[string]string) error {
	if len(f.buckets) != len(want) {
		return fmt.Errorf("%d buckets, not %d", len(f.buckets), len(want))
	}
	for name, records := range want {
		n := 0
		err := f.walk(f.buckets[name], func(_ uint32, key, value []byte) error {
			n++
			if v, ok := records[string(key)]; !ok || v != string(value) {
				return fmt.Errorf("%s: %d bytes at %x, not %d", name, len(value), key, len(v))
			}
			return nil
		})
		if err != nil || n != len(records) {
			return fmt.Errorf("%s: %d records, not %d: %w", name, n, len(records), err)
		}
	}
	return nil
}

// snapshot returns a small snapshot file with a floor and a lease.
func snapshot(t *testing.T, keys int) []byte {
	var versions []version
	for i := range keys {
		r := ids.Revision(i + 10)
		kv := KeyValue{Key: fmt.Appendf(nil, "k%d", i), Create: r, Mod: r, Version: 1}
		kv.Value = make([]byte, 90)
		versions = append(versions, version{Revision{Main: r}, kv.Append(nil)})
	}
	m := Meta{Floor: 5, Leases: []Lease{{ID: 7, TTL: 60}}}
	return write(t, versions, m.Buckets())
}

func readAll(file []byte) (*Content, int, error) {
	f, err := Open(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		return nil, 0, err
	}
	c, err := f.Content()
	if err != nil {
		return nil, 0, err
	}
	n := 0
	return c, n, f.Versions(func(Revision, *KeyValue, []byte) error { n++; return nil })
}

// TestContent reads what a file says about itself.
func TestContent(t *testing.T) {
	c, _, err := readAll(snapshot(t, 1000))
	if err != nil || c.First != 10 || c.Last != 1009 || c.Finished != 5 || c.Scheduled != 5 ||
		c.Release != "3.6" || len(c.Leases) != 1 || c.Leases[0] != (Lease{ID: 7, TTL: 60}) {
		t.Errorf("%+v: %v", c, err)
	}
	if c, _, err := readAll(snapshot(t, 0)); err != nil || c.First != 0 || c.Last != 0 {
		t.Errorf("an empty store: %+v: %v", c, err)
	}
}

// TestAuth writes users and roles and reads them back. A file without any says nothing of them.
func TestAuth(t *testing.T) {
	for _, want := range []Auth{
		{},
		{Revision: 7},
		{Enabled: true, Revision: 9, Users: []Record{{[]byte("a"), []byte("1")}, {[]byte("b"), []byte("2")}}},
		{Revision: 1 << 40, Roles: []Record{{[]byte("r"), bytes.Repeat([]byte("x"), 9000)}}},
	} {
		c, _, err := readAll(write(t, nil, (&Meta{Auth: want}).Buckets()))
		if err != nil || !reflect.DeepEqual(c.Auth, want) {
			t.Errorf("%v, and not %v: %v", c, want, err)
		}
	}
}

// TestDamage reads files that are cut short or have flipped bits. The reader may find no fault with a flipped
// bit in a value. The checksum always does.
func TestDamage(t *testing.T) {
	longtest.Skip(t)
	whole := snapshot(t, 1000)
	found := 0
	forSeeds(t, 800, func(rng *rand.Rand) error {
		file := bytes.Clone(whole)
		cut := rng.IntN(3) == 0
		if cut {
			file = file[:rng.IntN(len(file))]
		} else {
			at := rng.IntN(len(file))
			if rng.IntN(2) == 0 {
				at = at/pageSize*pageSize + rng.IntN(40) // the fields of a page
			}
			file[min(at, len(file)-1)] ^= 1 << rng.IntN(8)
		}
		sum, err := ReadSum(bytes.NewReader(file), int64(len(file)), nil)
		if err != nil || sum.Saved && sum.Right {
			return fmt.Errorf("the checksum does not show it: %w", err)
		}
		_, _, err = readAll(file)
		var d *DamagedError
		if err != nil && !errors.As(err, &d) || cut && err == nil && len(file) < len(whole)-sha256.Size {
			return fmt.Errorf("read with %w", err)
		}
		if err != nil {
			found++
		}
		return nil
	})
	if found < 300 {
		t.Errorf("only %d of 800 damaged files were noticed without the checksum", found)
	}
	for name, file := range map[string][]byte{
		"empty": nil, "text": bytes.Repeat([]byte("no database\n"), 1000), "zeroes": make([]byte, 20000),
	} {
		if _, _, err := readAll(file); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// TestNamespaces reads namespaces and lease owners back, unless an etcd has changed the users in between.
func TestNamespaces(t *testing.T) {
	m := Meta{
		Auth:   Auth{Enabled: true, Revision: 9, Namespaced: []NamespacedUser{{Record{[]byte("a"), []byte("1")}, []byte("\xff/")}}},
		Leases: []Lease{{ID: 7, TTL: 60, Owner: leaseowner.Owner{User: "a", Namespace: "\xff/"}}},
	}
	buckets := m.Buckets()
	c, _, err := readAll(write(t, nil, buckets))
	if err != nil || !reflect.DeepEqual(c.Auth, m.Auth) || !reflect.DeepEqual(c.Leases, m.Leases) {
		t.Errorf("got %+v, want %+v: %v", c, m, err)
	}
	m.Auth.Revision++
	buckets[0] = m.Buckets()[0]
	c, _, err = readAll(write(t, nil, buckets))
	if err != nil || c.Auth.Namespaced != nil || c.Leases[0].Owner.Namespace != "" {
		t.Errorf("after a change in etcd: %+v: %v", c, err)
	}
}

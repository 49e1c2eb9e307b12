package etcdfile

import (
	"encoding/binary"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/protobuf/encoding/protowire"
)

// Revision names a version: its revision, and its place among the changes of that revision.
type Revision struct {
	Main      ids.Revision
	Sub       uint32
	Tombstone bool
}

// revisionSize is the length of a revision as a key: main(8, big endian) '_' sub(8).
const revisionSize = 17

// Append appends the key of the version in etcd's key bucket.
func (r Revision) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(r.Main))
	dst = append(dst, '_')
	dst = binary.BigEndian.AppendUint64(dst, uint64(r.Sub))
	if r.Tombstone {
		dst = append(dst, 't')
	}
	return dst
}

// KeyValue is a version as etcd stores it. A tombstone has a key only.
type KeyValue struct {
	Key         []byte
	Create, Mod ids.Revision
	Version     int64
	Value       []byte
	Lease       int64
}

// The fields of etcd's mvccpb.KeyValue.
const (
	fieldKey     = 1
	fieldCreate  = 2
	fieldMod     = 3
	fieldVersion = 4
	fieldValue   = 5
	fieldLease   = 6
)

// Append appends the record. The bytes are those that etcd writes, so that hashes of both are the same.
func (kv *KeyValue) Append(dst []byte) []byte {
	dst = appendBytes(dst, fieldKey, kv.Key)
	dst = appendInt(dst, fieldCreate, int64(kv.Create))
	dst = appendInt(dst, fieldMod, int64(kv.Mod))
	dst = appendInt(dst, fieldVersion, kv.Version)
	dst = appendBytes(dst, fieldValue, kv.Value)
	return appendInt(dst, fieldLease, kv.Lease)
}

func appendBytes(dst []byte, field protowire.Number, v []byte) []byte {
	if len(v) == 0 {
		return dst
	}
	return protowire.AppendBytes(protowire.AppendTag(dst, field, protowire.BytesType), v)
}

func appendInt(dst []byte, field protowire.Number, v int64) []byte {
	if v == 0 {
		return dst
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), uint64(v))
}

// Lease is a lease as etcd stores it, with its time to live in seconds.
type Lease struct {
	ID, TTL int64
	Owner   leaseowner.Owner
}

// Pontoon adds these fields to etcd's lease record. etcd ignores them.
const (
	fieldOwnerUser      = 1000
	fieldOwnerNamespace = 1001
)

// Key returns the key of the lease in etcd's lease bucket.
func (l Lease) Key() []byte { return binary.BigEndian.AppendUint64(nil, uint64(l.ID)) }

func (l Lease) record() Record {
	value := appendInt(appendInt(nil, 1, l.ID), 2, l.TTL)
	value = appendBytes(value, fieldOwnerUser, []byte(l.Owner.User))
	return Record{l.Key(), appendBytes(value, fieldOwnerNamespace, []byte(l.Owner.Namespace))}
}

// Meta is what a file says about itself.
type Meta struct {
	Floor   ids.Revision // compaction floor; -1 or 0: nothing was compacted
	Leases  []Lease
	Members []Record // as etcd's JSON
	Auth    Auth
	// Settings are the quotas and placement rules, by the names of their cluster settings.
	Settings map[string][]byte
}

// Buckets returns all buckets but the one with the versions. Servers from 3.6 on start on them.
func (m *Meta) Buckets() []Bucket {
	about := []Record{
		{[]byte("consistent_index"), make([]byte, 8)},
		{[]byte("term"), make([]byte, 8)},
		{[]byte("confState"), []byte(`{"voters":[1],"auto_leave":false}`)},
		{[]byte("storageVersion"), []byte(StorageVersion)},
	}
	if m.Floor > 0 {
		at := Revision{Main: m.Floor}.Append(nil)
		about = append(
			about,
			Record{[]byte("finishedCompactRev"), at},
			Record{[]byte("scheduledCompactRev"), at},
		)
	}
	leases := make([]Record, 0, len(m.Leases))
	for _, l := range m.Leases {
		leases = append(leases, l.record())
	}
	buckets := slices.Concat(m.Auth.buckets(), m.Auth.floorBuckets(), settingBuckets(m.Settings))
	return append(buckets,
		Bucket{metaBucket, about}, Bucket{"lease", leases}, Bucket{"members", m.Members},
		Bucket{Name: "alarm"}, Bucket{Name: "cluster"}, Bucket{Name: "members_removed"},
	)
}

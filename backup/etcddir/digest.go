package etcddir

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"github.com/pontoon-kv/pontoon/backup/restore"
)

// Digest identifies a state by its content. Members with equal digests import the same data, whatever the
// layout of their files and however much of the state was still in their logs.
type Digest struct {
	versions *xxhash.Digest
	fields   []byte
}

// NewDigest returns the digest of no versions.
func NewDigest() *Digest { return &Digest{versions: xxhash.New()} }

// Add adds the next version.
func (d *Digest) Add(v *restore.Version) {
	d.fields = d.fields[:0]
	for _, n := range [...]int64{ // only a tombstone has version 0
		int64(v.Mod), int64(v.Op), int64(v.Create), v.Version.Version, v.Lease, int64(len(v.Key)), int64(len(v.Value)),
	} {
		d.fields = binary.AppendVarint(d.fields, n)
	}
	for _, b := range [...][]byte{d.fields, v.Key, v.Value} {
		_, _ = d.versions.Write(b) // a hash never fails
	}
}

// Sum returns the digest of the versions together with their header.
func (d *Digest) Sum(h *restore.Header) [32]byte {
	text := fmt.Appendf(nil, "%d %d %d %v %t %d %x %x", d.versions.Sum64(), int64(h.Revision),
		int64(h.Floor), h.Leases, h.Auth.Enabled, h.Auth.Revision, h.Auth.Users, h.Auth.Roles)
	for _, u := range h.Auth.Namespaced {
		text = fmt.Appendf(text, " %x", u)
	}
	for _, t := range h.Auth.Tenants {
		text = fmt.Appendf(text, " %x %d %d", t.Prefix, t.Created, t.Start)
	}
	return sha256.Sum256(h.AppendCatalog(text))
}

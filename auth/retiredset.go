package auth

import (
	"bytes"
	"errors"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// retiredRecords are retired names and prefixes, by tenancy.RetiredKey.
type retiredRecords map[string]*pontoonpb.AuthRetired

func (m retiredRecords) name(name string) *pontoonpb.AuthRetired {
	if len(m) == 0 {
		return nil
	}
	return m[tenancy.RetiredKey(tenancy.RetireName(name, nil))]
}

func (m retiredRecords) prefix(prefix []byte) *pontoonpb.AuthRetired {
	return m[tenancy.RetiredKey(&pontoonpb.AuthRetired{Prefix: prefix})]
}

func (m retiredRecords) sorted() (out []*pontoonpb.AuthRetired) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[key])
	}
	return out
}

// with returns a copy's records after a change.
func (m retiredRecords) with(d *pontoonpb.AuthDelta) retiredRecords {
	if len(d.GetRetired())+len(d.GetDeletedRetired()) == 0 {
		return m
	}
	next := make(retiredRecords, len(m))
	maps.Copy(next, m)
	for _, key := range d.GetDeletedRetired() {
		delete(next, string(key))
	}
	for _, r := range d.GetRetired() {
		next[tenancy.RetiredKey(r)] = r
	}
	return next
}

// retiredSet has the records of a State. They only accumulate, so a new tenant must not have to scan them.
type retiredSet struct {
	records  retiredRecords
	prefixes [][]byte // the retired ones, sorted
	size     int      // weight of records
}

func (s *retiredSet) name(name string) *pontoonpb.AuthRetired { return s.records.name(name) }

func (s *retiredSet) prefix(prefix []byte) *pontoonpb.AuthRetired { return s.records.prefix(prefix) }

// nested returns a retired prefix that overlaps a prefix and differs from it, or nil.
func (s *retiredSet) nested(prefix []byte) []byte {
	for n := 1; n < len(prefix); n++ {
		if s.prefix(prefix[:n]) != nil {
			return prefix[:n]
		}
	}
	next, found := slices.BinarySearchFunc(s.prefixes, prefix, bytes.Compare)
	if found {
		next++
	}
	if next < len(s.prefixes) && bytes.HasPrefix(s.prefixes[next], prefix) {
		return s.prefixes[next]
	}
	return nil
}

func (s *retiredSet) put(r *pontoonpb.AuthRetired) {
	s.remove(r)
	s.records[tenancy.RetiredKey(r)] = r
	s.size += retiredWeight(r)
	if len(r.NameHash) == 0 {
		i, _ := slices.BinarySearchFunc(s.prefixes, r.Prefix, bytes.Compare)
		s.prefixes = slices.Insert(s.prefixes, i, r.Prefix)
	}
}

// remove deletes any record with the name or prefix of r.
func (s *retiredSet) remove(r *pontoonpb.AuthRetired) {
	key := tenancy.RetiredKey(r)
	old := s.records[key]
	if old == nil {
		return
	}
	delete(s.records, key)
	s.size -= retiredWeight(old)
	if len(old.NameHash) == 0 {
		i, _ := slices.BinarySearchFunc(s.prefixes, old.Prefix, bytes.Compare)
		s.prefixes = slices.Delete(s.prefixes, i, i+1)
	}
}

// retiredWeight is about what a record takes in memory.
func retiredWeight(r *pontoonpb.AuthRetired) int { return 192 + len(r.Prefix) + len(r.TenantName) }

// RestoreRetired adds retired records to a state that FromEtcd has just returned. After an error, the state must be discarded.
func (s *State) RestoreRetired(records []*pontoonpb.AuthRetired) error {
	for _, r := range records {
		if len(r.GetNameHash())+len(r.GetPrefix()) == 0 {
			return errors.New("failed to restore a retired name or prefix: its record is corrupt")
		}
		s.retired.put(r)
	}
	return nil
}

// RetiredName returns the record of a retired user name, or nil. A user that has left its tenant has one too.
func (c *Copy) RetiredName(name string) *pontoonpb.AuthRetired {
	if c == nil {
		return nil
	}
	return c.retired.name(name)
}

// RetiredPrefix returns the record of exactly this retired prefix, or nil.
func (c *Copy) RetiredPrefix(prefix []byte) *pontoonpb.AuthRetired {
	if c == nil {
		return nil
	}
	return c.retired.prefix(prefix)
}

// Retired returns all retired names and prefixes.
func (c *Copy) Retired() []*pontoonpb.AuthRetired {
	if c == nil {
		return nil
	}
	return c.retired.sorted()
}

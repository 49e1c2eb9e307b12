package etcdfile

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/protoscan"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

const (
	// tenantsBucket maps each prefix to fieldTenant and fieldAuthRevision.
	tenantsBucket = "pontoonTenants"
	fieldTenant   = 1
	// startsBucket is empty. It makes Pontoon 0.5.0, which would show tenants the history of their predecessors, reject the
	// file with this name in the error.
	startsBucket = "tenants (need Pontoon 0.6.0 or later)"
	// deletedBucket has one record, with Auth.DeletedNames.
	deletedBucket = "pontoonDeletedNames"
	// retiredBucket maps tenancy.RetiredKey to each of Auth.Retired.
	retiredBucket = "pontoonRetired"
)

func (a *Auth) tenantBuckets() (buckets []Bucket) {
	var records []Record
	for _, t := range a.Tenants {
		value, err := proto.MarshalOptions{Deterministic: true}.Marshal(t)
		if err != nil {
			panic(err) // only invalid UTF-8 fails, and every record was decoded from protobuf or JSON
		}
		records = append(records, Record{t.Prefix, appendInt(appendBytes(nil, fieldTenant, value), fieldAuthRevision, int64(a.Revision))})
	}
	if len(records) > 0 {
		buckets = append(buckets, Bucket{tenantsBucket, records})
	}
	if slices.ContainsFunc(a.Tenants, func(t *pontoonpb.AuthTenant) bool { return t.Start > 0 }) {
		buckets = append(buckets, Bucket{Name: startsBucket})
	}
	if a.DeletedNames != nil {
		value, _ := proto.MarshalOptions{Deterministic: true}.Marshal(a.DeletedNames) // numbers cannot fail
		buckets = append(buckets, Bucket{deletedBucket, []Record{{[]byte("names"), value}}})
	}
	if len(a.Retired) > 0 {
		buckets = append(buckets, Bucket{retiredBucket, a.retiredRecords()})
	}
	return buckets
}

func (a *Auth) retiredRecords() (records []Record) {
	for _, r := range a.Retired {
		value, err := proto.MarshalOptions{Deterministic: true}.Marshal(r)
		if err != nil {
			panic(err) // as for a tenant
		}
		records = append(records, Record{[]byte(tenancy.RetiredKey(r)), value})
	}
	return records
}

// readRetired adds the retired names and prefixes to a. Like the deleted names, they outlast changes by an etcd.
func (f *File) readRetired(a *Auth) error {
	return f.Records(retiredBucket, func(key, value []byte) error {
		r := &pontoonpb.AuthRetired{}
		if proto.Unmarshal(value, r) != nil || tenancy.RetiredKey(r) != string(key) {
			return damaged("failed to decode the retired name or prefix %.100q", key)
		}
		a.Retired = append(a.Retired, r)
		return nil
	})
}

// readDeletedNames adds the deleted names to a. They only remove access, so they outlast changes by an etcd.
func (f *File) readDeletedNames(a *Auth) error {
	return f.Records(deletedBucket, func(_, value []byte) error {
		a.DeletedNames = &pontoonpb.AuthDeletedNames{}
		if proto.Unmarshal(value, a.DeletedNames) != nil {
			return damaged("failed to decode the names of deleted tenants")
		}
		return nil
	})
}

// readTenants adds the tenants to a. Like readNamespaces, it skips them if an etcd has changed the users since.
func (f *File) readTenants(a *Auth) error {
	return f.Records(tenantsBucket, func(key, value []byte) error {
		var record []byte
		var revision uint64
		ok := protoscan.Fields(value, func(field protowire.Number, n uint64, b []byte) {
			switch field {
			case fieldTenant:
				record = b
			case fieldAuthRevision:
				revision = n
			}
		})
		t := &pontoonpb.AuthTenant{}
		if !ok || proto.Unmarshal(record, t) != nil || !bytes.Equal(t.Prefix, key) {
			return damaged("failed to decode the tenant at %.100q", key)
		}
		if revision == a.Revision {
			a.Tenants = append(a.Tenants, t)
		}
		return nil
	})
}

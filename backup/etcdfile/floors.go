package etcdfile

import (
	"bytes"
	"encoding/binary"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Floor is a tenant's last compaction. It only hides history from the tenant, so a file of the whole cluster still has the
// older versions. Unlike the tenant's start, it does not say that they belong to someone else.
type Floor struct {
	Prefix   []byte       `json:"prefix"`
	Revision ids.Revision `json:"revision"`
}

// floorsBucket maps each prefix to a revision. etcd and Pontoon 0.8.0 ignore it.
const floorsBucket = "pontoonFloors"

// FloorsAbove returns the floors that hide more than the cluster's own floor does.
func (a *Auth) FloorsAbove(floor ids.Revision) (above []Floor) {
	for _, f := range a.Floors {
		if f.Revision > floor {
			above = append(above, f)
		}
	}
	return above
}

func (a *Auth) floorBuckets() []Bucket {
	if len(a.Floors) == 0 {
		return nil
	}
	var records []Record
	for _, f := range a.Floors {
		records = append(records, Record{f.Prefix, binary.BigEndian.AppendUint64(nil, uint64(f.Revision))})
	}
	return []Bucket{{floorsBucket, records}}
}

// readFloors adds the floors of the tenants that a has.
func (f *File) readFloors(a *Auth) error {
	exists := map[string]bool{}
	for _, t := range a.Tenants {
		exists[string(t.Prefix)] = true
	}
	return f.Records(floorsBucket, func(prefix, value []byte) error {
		revision, err := number(prefix, value)
		if exists[string(prefix)] {
			a.Floors = append(a.Floors, Floor{bytes.Clone(prefix), ids.Revision(revision)})
		}
		return err
	})
}

package adopt

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

// The records are ordinary keys, so a client can delete or damage them. An adoption without its record is an orphan: only
// the setting that closes its prefix is left.

// Survey is List for an operator. It describes the unreadable records and the orphans, instead of failing.
func (a *Adopter) Survey(ctx context.Context) (all []Record, warnings []string, _ error) {
	err := a.destination(RecordPrefix).scan(ctx, []gate.Span{{}}, func(p *page) error {
		for _, kv := range p.kvs {
			if rec, err := DecodeRecord(kv); err == nil {
				all = append(all, rec)
			} else {
				warnings = append(warnings, fmt.Sprintf("%v; restore or delete that key under %s", err, RecordPrefix))
			}
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	settings, err := a.destination("").settings(ctx)
	if codeOf(err) == codes.PermissionDenied { // adopt status needs only access to the records
		return all, warnings, nil
	}
	for _, name := range slices.Sorted(maps.Keys(gate.Adoptions(settings))) {
		if orphan, _ := a.FindOrphan(ctx, name); orphan != nil {
			warnings = append(warnings, fmt.Sprintf("%s: its record was deleted, but its prefix still rejects writes: "+
				"bring the record back with pontoon keys undo %s, or run pontoon adopt abort %[1]s", name, gate.StatePrefix))
		}
	}
	return all, warnings, err
}

// Orphan is a closed prefix without a record.
type Orphan struct {
	Name  string
	Spans []gate.Span

	revision int64 // at which the record was missing
}

// FindOrphan returns nil if the adoption has a record, or no closed prefix.
func (a *Adopter) FindOrphan(ctx context.Context, name string) (*Orphan, error) {
	dst := a.destination("")
	h, err := a.destination(RecordPrefix).header(ctx, 0)
	if err != nil {
		return nil, err
	}
	settings, err := dst.settings(ctx)
	spans := gate.Adoptions(settings)[name]
	if err != nil || len(spans) == 0 {
		return nil, err
	}
	// A record is created before its setting, so this finds that of an adoption that has just begun.
	kvs, err := dst.get(ctx, []string{RecordPrefix + name}, 0)
	if err != nil || kvs[0] != nil {
		return nil, err
	}
	return &Orphan{Name: name, Spans: spans, revision: h.Revision}, nil
}

// OpenOrphan opens the prefix, and keeps its keys: without the record, nothing tells whether they are the only copy.
// A later adoption with the same name has a higher fencing token, so its prefix stays closed.
func (a *Adopter) OpenOrphan(ctx context.Context, o *Orphan) error {
	admin := pontoonpb.NewAdminClient(a.destination("").conn)
	for _, prefix := range []string{gate.ClosedSetting, gate.PartialSetting} {
		if _, err := admin.SettingPut(ctx, &pontoonpb.SettingRecord{Name: prefix + o.Name, FencingToken: uint64(o.revision)}); err != nil {
			return err
		}
	}
	return nil
}

package salvage

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// withoutPredecessors drops the keys that a tenant would inherit because a lagging replica has missed their deletion.
type withoutPredecessors struct {
	backup.Cluster
	tenants []*pontoonpb.AuthTenant // sorted by prefix
}

// History implements backup.Cluster.
func (c withoutPredecessors) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, at ids.Revision, index uint64, fn func(*kvevent.Event) bool,
) error {
	var key []byte
	var drop bool
	return c.Cluster.History(ctx, d, span, floor, at, index, func(ev *kvevent.Event) bool {
		if !bytes.Equal(key, ev.Key) { // its newest version
			key = append(key[:0], ev.Key...)
			empty := recovery.EmptyAt(lookup.OfKey(c.tenants, ids.EtcdKey(key)))
			drop = !ev.Tombstone && ev.Rev < empty && empty <= at // a resumed read may begin below the deletion
		}
		return drop || fn(ev)
	})
}

// warnOfLaterTenants names the tenants that a rewind omits.
func (r *Rewound) warnOfLaterTenants(tenants []*pontoonpb.AuthTenant) {
	later := slices.DeleteFunc(tenants, func(t *pontoonpb.AuthTenant) bool { return t.Created <= int64(r.Revision) })
	r.warnIf(len(later) > 0, "these tenants were created later, and are omitted with their users: "+strings.Join(lookup.Labels(later), ", "))
}

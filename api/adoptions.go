package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// checkOpen rejects a request for a prefix that is being adopted, and a write to one that has moved away.
func (svc *Services) checkOpen(ctx context.Context, op proto.Message) error {
	if svc.adoptions.AdmitNow(op) {
		return nil
	}
	return svc.admitByGate(ctx, op, readerOf(ctx, guard.CallerOf(ctx).Root))
}

// checkWatchOpen is checkOpen for a new watcher, which needs no quorum.
func (svc *Services) checkWatchOpen(ctx context.Context, key, rangeEnd []byte) error {
	read := &pb.RangeRequest{Key: key, RangeEnd: rangeEnd, Serializable: true}
	if svc.adoptions.AdmitNow(read) {
		return nil
	}
	return svc.admitByGate(ctx, read, watchReader(ctx, svc.guard.Watcher(ctx).Access()))
}

func (svc *Services) admitByGate(ctx context.Context, op proto.Message, by gate.Reader) error {
	ctx, cancel := context.WithTimeout(ctx, svc.timeout)
	defer cancel()
	if err := svc.adoptions.Admit(ctx, op, by); err != nil {
		return svc.clusterError(ctx, err)
	}
	return nil
}

func readerOf(ctx context.Context, root bool) gate.Reader {
	switch {
	case len(namespace.Of(ctx)) > 0, gate.IsCopier(ctx):
		return gate.Tenant
	case guard.IsNode(ctx) && !guard.FromOwner(ctx):
		return gate.Adopter
	case root:
		return gate.RootReader(ctx)
	}
	return gate.User
}

func watchReader(ctx context.Context, keys guard.Watched) gate.Reader {
	return readerOf(ctx, keys.Access == auth.Everything())
}

// Keys implements pontoonpb.AdminServer. It has the restrictions of a Range of the prefix.
func (s *adminServer) Keys(ctx context.Context, r *pontoonpb.KeysRequest) (*pontoonpb.KeysResponse, error) {
	span := gate.Prefix(string(r.Prefix))
	if len(span.End) == 0 {
		span.End = []byte{0}
	}
	read := &pb.RangeRequest{Key: span.Start, RangeEnd: span.End, Revision: r.Revision}
	if err := s.svc.confine(ctx, read); err != nil {
		return nil, err
	}
	r.Revision = read.Revision
	if err := s.svc.quotas.admit(ctx, read); err != nil {
		return nil, err
	}
	resp, err := s.Service.Keys(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := s.svc.checkOpen(ctx, read); err != nil {
		return nil, err
	}
	return resp, nil
}

// exports rejects the snapshots of a prefix or a tenant that overlap an adoption. Those of the whole cluster have its
// record, from which a restore closes the prefix again.
type exports struct {
	Backup
	svc *Services
}

// Snapshot checks twice, because an adoption can begin or end while the snapshot waits for its turn, or is read.
func (e exports) Snapshot(ctx context.Context, o backup.Options, use func(*backup.Snapshot) error) error {
	prefix := o.Scope.Prefix
	if o.Tenant != nil {
		prefix = string(o.Tenant.Prefix)
	}
	if prefix == "" {
		return e.Backup.Snapshot(ctx, o, use)
	}
	export := e.svc.adoptions.Export(prefix, o.AllowStale)
	if err := e.check(ctx, export); err != nil {
		return err
	}
	return e.Backup.Snapshot(ctx, o, func(snap *backup.Snapshot) error {
		if err := e.check(ctx, export); err != nil {
			return err
		}
		return use(snap)
	})
}

func (e exports) check(ctx context.Context, export *gate.Export) error {
	ctx, cancel := context.WithTimeout(ctx, e.svc.timeout)
	defer cancel()
	return export.Check(ctx)
}

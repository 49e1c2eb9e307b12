package adopt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
)

// An adoption is bound to the tenants that its preview named. A namespace may still be set on its other keys, since users
// are not copied.

// targetTenants returns the destination's tenants that get keys, by prefix. It omits the records of former namespaces.
func (a *Adopter) targetTenants(ctx context.Context, spec *Spec) (tenants []*pontoonpb.AuthTenant, _ error) {
	all, err := lookup.Statuses(ctx, a.destination("").conn)
	for _, s := range all {
		if t := s.Tenant; t.Name != "" || t.Deleting || len(s.Users) > 0 || string(t.Prefix) == spec.Namespace {
			tenants = append(tenants, t)
		}
	}
	return spec.Touched(tenants, spec.As), err
}

func encodeTenants(tenants []*pontoonpb.AuthTenant) []byte {
	var list []*pontoonpb.AuthTenant
	for _, t := range tenants {
		list = append(list, &pontoonpb.AuthTenant{Prefix: t.Prefix, Created: t.Created})
	}
	return encode(list)
}

// loadTenants reads the list that was created with the record. 0.5.0 neither writes nor deletes lists, so its adoptions are
// bound to the tenant that had their namespace when they were created.
func (s *session) loadTenants(ctx context.Context, record, list *mvccpb.KeyValue) (err error) {
	if list.GetModRevision() == record.CreateRevision {
		if err := json.Unmarshal(list.Value, &s.tenants); err != nil {
			return fmt.Errorf("failed to read %q: %w", list.Key, err)
		}
	} else if s.rec.Namespace != "" {
		s.tenants, err = s.adopter.targetTenants(ctx, &s.rec.Spec)
		for _, t := range s.tenants {
			t.Created = min(t.Created, record.CreateRevision) // which matches no successor
		}
	}
	return err
}

// checkTargets returns an error if one of the destination's tenants has ended.
func (a *Adopter) checkTargets(ctx context.Context, bound []*pontoonpb.AuthTenant) error {
	if len(bound) == 0 {
		return nil
	}
	all, err := lookup.Records(ctx, a.destination("").conn)
	for _, t := range bound {
		if now := lookup.OfKey(all, t.Prefix); err == nil && (!tenancy.Same(t, now) || now.Deleting) {
			return fmt.Errorf("%w at %q", errTenantEnded, t.Prefix)
		}
	}
	return err
}

var errTenantEnded = errors.New("a tenant of the destination was deleted or replaced")

// checkTenants checks the tenants of both sides, before a step that writes none of their keys.
func (s *session) checkTenants(ctx context.Context) error {
	if err := s.adopter.checkTargets(ctx, s.tenants); err != nil {
		return s.withTenantRemedy(err)
	}
	return s.checkSourceTenant(ctx)
}

func (s *session) withTenantRemedy(err error) error {
	if errors.Is(err, errTenantEnded) || errors.Is(err, binding.ErrChanged) {
		return fmt.Errorf("%w: save the copy with pontoon snapshot save if you need it, run pontoon adopt abort %s, and start again", err, s.rec.Name)
	}
	return err
}

// send sends a guarded transaction. An abort is not bound, because a closed prefix has only the adoption's own keys.
func (s *session) send(ctx context.Context, txn *pb.TxnRequest) (*pb.TxnResponse, error) {
	if len(s.tenants) > 0 && s.rec.Phase != Aborting {
		ctx = binding.Bind(ctx, txn, s.tenants, binding.Anyone)
	}
	resp, err := s.dst.Txn(ctx, txn)
	return resp, s.withTenantRemedy(err)
}

// identifyPause spares a source that identifies no tenant a request with every write. It may yet do so after an upgrade,
// or once the prefix has a tenant.
const identifyPause = time.Minute

// bindSource sets SourceCreated if it is unknown, and reports whether the source still has that tenant. An adoption that is wider
// than one tenant is bound to none: the end of one must not stop it for its other keys.
func (s *Spec) bindSource(ctx context.Context, src *store) (same bool, _ error) {
	bound := s.SourceCreated != nil
	if s.Prefix == "" || s.From.Snapshot != "" || !bound && time.Now().Before(src.identifyAfter) {
		return true, nil
	}
	switch created, err := s.sourceTenantCreated(ctx, src); codeOf(err) {
	case codes.OK:
		s.SourceCreated = cmp.Or(s.SourceCreated, &created)
		return *s.SourceCreated == created, nil
	case codes.NotFound:
		src.identifyAfter = time.Now().Add(identifyPause)
		return !bound, nil
	case codes.Unimplemented, codes.FailedPrecondition, codes.PermissionDenied: // it has no records, or hides them
		if bound {
			return false, fmt.Errorf("failed to check that the source still has the tenant: %w; "+
				"its user needs read permission for the prefix, and the root role until it has finished its upgrade from 0.9.0", err)
		}
		src.identifyAfter = time.Now().Add(identifyPause)
		return true, nil
	default:
		return false, err
	}
}

// sourceTenantCreated returns AuthTenant.Created of the source's tenant that has all adopted keys.
func (s *Spec) sourceTenantCreated(ctx context.Context, src *store) (int64, error) {
	resp, err := pontoonpb.NewTenantsClient(src.conn).TenantIdentify(ctx, &pontoonpb.TenantIdentifyRequest{Prefix: []byte(s.Prefix)})
	olderRelease := codeOf(err) == codes.Unimplemented || codeOf(err) == codes.FailedPrecondition
	if !olderRelease || s.SourceNamespace == "" {
		return resp.GetCreated(), err
	}
	listed, err := lookup.One(ctx, src.conn, s.SourceNamespace) // 0.9.0 shows tenants only to root and operators
	return listed.GetTenant().GetCreated(), err
}

// checkSourceTenant must come between a read and its write. Otherwise a standby would follow the deletion of its tenant,
// and then copy a successor's keys.
func (s *session) checkSourceTenant(ctx context.Context) error {
	src := s.events.store // nil in a forced cut
	if src == nil || s.rec.Phase == Preparing || s.rec.Phase == Aborting || s.rec.Phase.IsCut() {
		return nil
	}
	if same, err := s.rec.bindSource(ctx, src); same || err != nil {
		return err
	}
	s.rec = s.stored // without the progress of the write that is not made
	return s.diverged(ctx, sourceTenantEnded)
}

const sourceTenantEnded = "its tenant was deleted"

// Hiding says how a cut hides the history below the base revision from the copy's clients.
type Hiding struct {
	Tenants  []*pontoonpb.AuthTenant // that get keys; unless the cut compacts, it raises their starts
	Compacts bool                    // some clients are outside tenants, so the whole destination is compacted
}

// Hiding returns what a cut would do. An adoption that is wider than one tenant compacts even if all its keys are in tenants:
// a client outside them could otherwise resume a watch at a revision of the source, and miss events.
func (a *Adopter) Hiding(ctx context.Context, r *Record) (Hiding, error) {
	tenants, err := a.targetTenants(ctx, &r.Spec)
	outside := lookup.Containing(tenants, r.As) == nil || r.User != "" && r.Namespace == ""
	return Hiding{tenants, outside && !r.Clone}, err
}

// checkLeaseOwners returns an error if tenants would get keys with leases that are not theirs. Both may have
// appeared since the preview.
func (s *session) checkLeaseOwners(ctx context.Context) error {
	if s.rec.AllowUnowned || s.rec.Namespace != "" || len(s.leases.listed) == 0 {
		return nil
	}
	tenants, err := s.adopter.targetTenants(ctx, &s.rec.Spec)
	if err != nil || len(tenants) == 0 {
		return err
	}
	return fmt.Errorf("%w: abort the adoption, and adopt each tenant separately with --tenant, or accept that with pontoon adopt start %s --force",
		ErrUnowned, s.rec.Name)
}

// ErrUnowned rejects an adoption that is wider than a tenant, and has leases.
var ErrUnowned = errors.New("the tenants would not own the leases, so they could not renew them, and would lose their keys")

// raiseStarts hides the history below the base revision from tenants.
func (s *session) raiseStarts(ctx context.Context, tenants []*pontoonpb.AuthTenant) error {
	for _, t := range tenants {
		req := &pontoonpb.TenantRaiseStartRequest{Prefix: t.Prefix, Created: t.Created, Start: s.rec.Base}
		if _, err := pontoonpb.NewTenantsClient(s.dst.conn).TenantRaiseStart(ctx, req); err != nil {
			return err
		}
	}
	return nil
}

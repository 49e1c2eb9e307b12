package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

const (
	// followInterval is the pause between steps once all keys are compared.
	followInterval = 100 * time.Millisecond
	// leaseSyncInterval is long, because each time costs the source a request per lease, or a list of all.
	leaseSyncInterval = time.Minute
	// slowBacklog is how long a step may take to apply the source's changes before the operator is told.
	slowBacklog = 10 * time.Second
)

// Adopter runs the adoptions of one destination. Its clock and all its functions must be set, and its connections must
// time out calls. It serves one command, and is not safe for concurrent use.
type Adopter struct {
	Destination grpc.ClientConnInterface
	// Dial connects to a source. It is called repeatedly, and its owner closes the connections.
	Dial func(ctx context.Context, spec *Spec) (grpc.ClientConnInterface, error)
	// Clock must include the time in which the machine is suspended.
	Clock clock.Clock
	// Rate limits the scans of the source, in bytes per second. 0 is no limit.
	Rate int64
	// AcceptDeletions deletes keys from a complete copy even if the source may have lost them in a restore.
	AcceptDeletions bool
	// Unordered and AllowUnowned permanently set the fields of the same names in the adoptions that it works on.
	Unordered, AllowUnowned bool

	Progress func(Record)
	Notice   func(string)

	pins pins
}

func (a *Adopter) destination(prefix string) *store {
	return newStore(adopterConn{a.Destination}, "destination", prefix)
}

// AddConsent adds what the command accepts to a spec.
func (a *Adopter) AddConsent(spec *Spec) {
	spec.Unordered = spec.Unordered || a.Unordered
	spec.AllowUnowned = spec.AllowUnowned || a.AllowUnowned
}

func (a *Adopter) source(ctx context.Context, spec *Spec) (*store, error) {
	conn, err := a.Dial(ctx, spec)
	src := newStore(conn, "source of "+spec.Name, spec.Prefix)
	if spec.From.Snapshot == "" {
		src.paging = sampled
	}
	if spec.SourceNamespace != "" {
		src.owners = leaseowner.InNamespace(spec.SourceNamespace)
	}
	return src, src.conn.blame(err)
}

// pacedScan scans a source within the rate.
func (a *Adopter) pacedScan(ctx context.Context, src *store, spans []gate.Span, visit func(*page) error) error {
	began, read := time.Now(), int64(0)
	return src.scan(ctx, spans, func(p *page) error {
		if err := visit(p); err != nil {
			return err
		}
		read += p.bytes + p.wasted
		return a.pace(ctx, began, read)
	})
}

// pace waits until the bytes that were read since a time are within the rate.
func (a *Adopter) pace(ctx context.Context, since time.Time, bytes int64) error {
	if a.Rate > 0 {
		clock.Sleep(ctx, time.Duration(float64(bytes)/float64(a.Rate)*float64(time.Second))-time.Since(since))
	}
	return ctx.Err()
}

// List returns all adoptions, by name.
func (a *Adopter) List(ctx context.Context) (all []Record, err error) {
	err = a.destination(RecordPrefix).scan(ctx, []gate.Span{{}}, func(p *page) error {
		for _, kv := range p.kvs {
			rec, err := DecodeRecord(kv)
			if err != nil {
				return err
			}
			all = append(all, rec)
		}
		return nil
	})
	return all, err
}

// Get returns one adoption, or ErrNotFound.
func (a *Adopter) Get(ctx context.Context, name string) (Record, error) {
	rec, _, err := a.lookup(ctx, name)
	return rec, err
}

// lookup is Get, and also returns the revision of the last sign of life of a session.
func (a *Adopter) lookup(ctx context.Context, name string) (rec Record, alive int64, _ error) {
	kvs, err := a.destination("").get(ctx, []string{RecordPrefix + name, alivePrefix + name}, 0)
	if err != nil || kvs[0] == nil || !a.pins.pin(name, kvs[0].CreateRevision) {
		return rec, 0, cmp.Or(err, a.pins.notFound(name))
	}
	rec, err = DecodeRecord(kvs[0])
	return rec, max(kvs[0].ModRevision, kvs[1].GetModRevision()), err
}

// Follow copies, compares and follows the source until the adoption is cut, or a snapshot until it is compared. It
// outlasts outages of both sides, and the source's own adoptions. While another process works on the adoption, it stands by.
func (a *Adopter) Follow(ctx context.Context, name string) error {
	for {
		s, err := a.takeOver(ctx, name)
		var owner int64
		if err == nil {
			owner, err = s.rec.Owner, s.follow(ctx)
			s.close()
			s.storeError(ctx, err)
		}
		switch {
		case ctx.Err() != nil:
			return err
		case errors.Is(err, errSuperseded):
			a.Notice(name + ": standing by while a cut or another command runs")
		case errors.Is(err, errSourceAdopting):
			a.Notice(fmt.Sprintf("%s: waiting: %v", name, err))
			clock.Sleep(ctx, nestedPause)
		case transient(err):
			a.Notice(fmt.Sprintf("%s: retrying: %v", name, err))
		default:
			return err
		}
		switch done, err := a.standBy(ctx, name, owner); {
		case errors.Is(err, ErrNotFound) && s != nil:
			return errors.Join(fmt.Errorf("the adoption %s was aborted, or cut and forgotten", name), s.retract(ctx))
		case done && err == nil && s != nil:
			return s.retract(ctx)
		case done:
			return err
		}
	}
}

// retract undoes the unguarded requests that a superseded session may have made after the cut or the abort: closing the
// prefix of a destination that ignores fencing tokens, and holding leases. Those are left to expire, because a client may
// have begun to use one.
func (s *session) retract(ctx context.Context) error {
	if s.closing {
		if err := s.retractClose(ctx); err != nil {
			return err
		}
	}
	return s.releaseLeases(ctx, s.granting)
}

func (s *session) follow(ctx context.Context) error {
	defer s.keepAlive(ctx)()
	if s.rec.Phase.IsCut() {
		return s.open(ctx)
	}
	if err := s.resume(ctx); err != nil {
		return err
	}
	for synced := (time.Time{}); ; {
		before := s.backlog
		if err := s.step(ctx); err != nil {
			return err
		}
		if s.backlog > max(before, slowBacklog) && !s.rec.Unordered {
			s.adopter.Notice(fmt.Sprintf("%s: the copy does not keep up with the source: %s", s.rec.Name, unorderedRemedy))
		}
		if !s.identical() {
			continue
		}
		if time.Since(synced) > leaseSyncInterval {
			if err := s.checkTenants(ctx); err != nil {
				return err
			}
			if err := s.syncLeases(ctx); err != nil || s.rec.From.Snapshot != "" {
				return err
			}
			synced = time.Now()
		}
		clock.Sleep(ctx, followInterval)
	}
}

// resume gets an adoption that is not cut ready for its next step.
func (s *session) resume(ctx context.Context) error {
	if s.rec.Phase == Aborting {
		return fmt.Errorf("the adoption is being aborted: complete that with pontoon adopt abort %s", s.rec.Name)
	}
	if s.rec.rollingBack() { // the source must be checked against a whole copy
		if err := s.rollBack(ctx, false); err != nil {
			return fmt.Errorf("%w, with cut --force; start --recopy overwrites it", err)
		}
	}
	if err := s.resumeHiding(ctx); err != nil {
		return err
	}
	if err := s.connect(ctx); err != nil {
		return err
	}
	if err := s.checkClosed(ctx); err != nil {
		return err
	}
	switch err := s.reopenSource(ctx); { // after an interrupted cut
	case err == nil:
		s.rec.forgetStop()
	case errors.Is(err, errMoved): // this adoption can still be cut
		s.adopter.Notice(fmt.Sprintf("%s: the source stays stopped, because %v", s.rec.Name, err))
	case errors.Is(err, errEnded):
		return cmp.Or(s.commit(ctx), err) // which reports the takeover
	default:
		return err
	}
	if err := s.checkTenants(ctx); err != nil {
		return err
	}
	if err := s.finishRevoking(ctx); err != nil {
		return err
	}
	if s.rec.Phase == Preparing {
		return s.prepare(ctx)
	}
	return s.resumeCopy(ctx)
}

// resumeCopy finishes what an earlier session has left undone, unless the copy has to stay as it is.
func (s *session) resumeCopy(ctx context.Context) error {
	if s.adopter.AcceptDeletions && s.rec.Unexplained != "" {
		s.rec.Diverged, s.rec.Unexplained = "", ""
	}
	if err := s.rec.checkHistory(); err != nil {
		return err
	}
	if s.rec.Rebasing != 0 {
		if err := s.rebase(ctx); err != nil {
			return err
		}
	}
	switch {
	case s.rec.Phase != Copying:
		s.beginComparison() // either side may have been restored meanwhile, which causes no events
	case s.rec.Whole.Source == 0 && !s.rec.InOrder:
		return s.overwrite(ctx, "an earlier release did not keep the order of revisions")
	}
	return nil
}

// standBy waits until the adoption is done, or no other session works on it.
func (a *Adopter) standBy(ctx context.Context, name string, owner int64) (done bool, err error) {
	var seen int64
	for active := time.Now(); clock.Sleep(ctx, heartbeat); {
		switch rec, alive, err := a.lookup(ctx, name); {
		case transient(err):
		case err != nil || rec.Phase == Done:
			return true, err
		case alive != seen:
			seen, active = alive, time.Now()
		case rec.Yielded || rec.Owner == owner || time.Since(active) > patience:
			return false, nil
		}
	}
	return true, ctx.Err()
}

// CheckAbort returns an error if clients may be using the prefix.
func (a *Adopter) CheckAbort(ctx context.Context, r *Record) error {
	if r.Phase.IsCut() {
		return fmt.Errorf("the adoption %s is already cut, so its keys may be in use: pontoon adopt forget removes its record", r.Name)
	}
	return a.CheckClosed(ctx, r)
}

// Abort deletes the copy with its leases, and reopens the prefix. It deletes nothing from a prefix that is open.
func (a *Adopter) Abort(ctx context.Context, name string) error {
	s, err := a.takeOver(ctx, name)
	if err != nil {
		return err
	}
	defer s.keepAlive(ctx)()
	if err := a.CheckAbort(ctx, &s.rec); err != nil {
		return err
	}
	if err := s.reopenSource(ctx); isObjection(err) {
		a.Notice(fmt.Sprintf("%s: the source may still reject writes, and was not reopened: %v", name, err))
	} else if err != nil {
		a.Notice(fmt.Sprintf("%s: the source may still reject writes: %v; %s", name, err, s.rec.reopenAdvice()))
	}
	commitAborting := func(ops ...*pb.RequestOp) error {
		s.rec.Phase, s.rec.Compared, s.rec.Whole = Aborting, Point{}, Point{}
		return s.commit(ctx, ops...)
	}
	if !s.rec.Raised.IsZero() {
		if err := s.hide(ctx); err != nil {
			return err
		}
		err = s.dst.with(namesOnly).scan(ctx, s.spans, func(p *page) error {
			if err := s.checkClosed(ctx); err != nil {
				return err
			}
			return commitAborting(deleteOp(s.dst.bounds(p.Span)))
		})
	}
	if err != nil {
		return err
	}
	s.rec.Raised = time.Time{} // once the prefix is open, a repeated abort must not delete the keys of others
	if err := commitAborting(); err != nil {
		return err
	}
	if err := s.dropLeases(ctx, s.leases.ids()); err != nil {
		return err
	}
	return s.remove(ctx)
}

// CheckForget returns an error while the prefix is closed, or about to be.
func (a *Adopter) CheckForget(ctx context.Context, r *Record) error {
	if exposed, err := a.exposed(ctx, r); err != nil || exposed || r.Phase == Done {
		return err
	}
	return fmt.Errorf("the adoption %s is still %s: cut or abort it", r.Name, r.Phase)
}

// Forget removes the record of an adoption whose prefix is open, which frees its name.
func (a *Adopter) Forget(ctx context.Context, name string) error {
	s, err := a.takeOver(ctx, name)
	if err != nil {
		return err
	}
	if err := a.CheckForget(ctx, &s.rec); err != nil {
		return err
	}
	if err := s.preserveStops(ctx); err != nil {
		return err
	}
	if err := s.releaseLeases(ctx, s.leases.ids()); err != nil { // those of an exposed prefix
		return err
	}
	if err := s.commit(ctx, deleteOp(s.leases.bounds(gate.Span{}))); err != nil {
		return err
	}
	return s.remove(ctx)
}

func (s *session) remove(ctx context.Context) error {
	if err := s.openPrefix(ctx); err != nil {
		return err
	}
	return erase(s.rec.Name, s.guards(), func(txn *pb.TxnRequest) (*pb.TxnResponse, error) { return s.dst.Txn(ctx, txn) })
}

// SourceTenants returns the tenants of a source. Only its root role can see them, which an adoption does not require.
func (a *Adopter) SourceTenants(ctx context.Context, spec *Spec) ([]*pontoonpb.AuthTenant, error) {
	src, err := a.source(ctx, spec)
	if err != nil {
		return nil, err
	}
	tenants, err := lookup.All(ctx, src.conn)
	if codeOf(err) == codes.PermissionDenied {
		return nil, nil
	}
	return tenants, err
}

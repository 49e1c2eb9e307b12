package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// recordBytes is an upper estimate of what a transaction needs besides its data, the spec and the cursor.
const recordBytes = 2048

// Plan describes an adoption that has passed its checks.
type Plan struct {
	Spec
	Keys           int64    `json:"keys"`
	Bytes          int64    `json:"bytes"`
	Leases         int      `json:"leases"`
	BaseRevision   int64    `json:"baseRevision"`
	RaisesRevision bool     `json:"raisesRevision"`
	ReplacedLeases int      `json:"replacedLeases,omitempty"` // see findLeftovers
	Clone          bool     `json:"clone,omitempty"`
	Tenants        []string `json:"tenants,omitempty"`       // that get keys; set by the caller
	SourceTenants  []string `json:"sourceTenants,omitempty"` // whose keys are copied; set by the caller
	Hiding         Hiding   `json:"-"`
	// OrderTime estimates how long writing the keys in order takes, and OrderBytes the temporary disk space for it.
	OrderTime  time.Duration `json:"-"`
	OrderBytes int64         `json:"-"`

	leftovers []int64
	clusterID uint64
	heldTTL   int64
}

// Plan reads the source, and checks that it can be adopted. It changes nothing.
func (a *Adopter) Plan(ctx context.Context, spec Spec) (*Plan, error) {
	if err := spec.Check(); err != nil {
		return nil, err
	}
	a.AddConsent(&spec)
	dst := a.destination(spec.As)
	before, err := a.checkVacant(ctx, &spec)
	if err != nil {
		return nil, err
	}
	src, err := a.source(ctx, &spec)
	if err != nil {
		return nil, err
	}
	from, err := src.header(ctx, 0)
	if err != nil {
		return nil, err
	}
	to, err := dst.header(ctx, 0)
	if err != nil {
		return nil, err
	}
	p := &Plan{Spec: spec, clusterID: from.ClusterId, heldTTL: firstHeldTTL(), BaseRevision: jump.Base(min(from.Revision, gate.RevisionMax))}
	if p.Clone = spec.From.NewLeaseIDs && from.Revision <= to.Revision; p.Clone {
		p.BaseRevision = to.Revision
	}
	p.RaisesRevision = to.Revision < p.BaseRevision
	if from.ClusterId == to.ClusterId && before <= from.Revision && from.Revision <= to.Revision {
		return nil, errors.New("the source and the destination are the same cluster: check --from and --endpoints")
	}
	if err := cmp.Or(checkBase(p.BaseRevision), checkVersion(ctx, src)); err != nil {
		return nil, err
	}
	if _, err := p.bindSource(ctx, src); err != nil {
		return nil, err
	}
	if spec.From.Snapshot == "" {
		if err := spec.checkNotAdopting(ctx, src); err != nil {
			return nil, err
		}
	}
	if p.Hiding, err = a.Hiding(ctx, &Record{Spec: spec, Clone: p.Clone}); err != nil {
		return nil, err
	}
	return p, a.survey(ctx, p, src, dst)
}

// checkVersion rejects the releases of etcd whose progress notifications can overtake events.
func checkVersion(ctx context.Context, src *store) error {
	minor, patch, err := src.version(ctx)
	if minor > 0 && minor < 4 || minor == 4 && patch < 31 || minor == 5 && patch < 13 {
		return fmt.Errorf("etcd 3.%d.%d does not report the progress of watches reliably: upgrade it to at least 3.4.31 or "+
			"3.5.13, or use --from-snapshot", minor, patch)
	}
	return err
}

// probeKeyLength checks that the destination accepts a key of the source, which is given without its prefix. The probe
// names a key among the records, because the destination's prefix may be closed.
func probeKeyLength(ctx context.Context, dst *store, p *Plan, key []byte) error {
	record, length := []byte(RecordPrefix+p.Name), len(p.As)+len(key)
	if length <= len(record) {
		return nil
	}
	padded := append(bytes.Clone(record), make([]byte, length-len(record))...)
	_, err := dst.Txn(ctx, probe(record, putOp(padded, nil, 0)))
	if err != nil && strings.Contains(err.Error(), "--max-key-bytes") {
		return fmt.Errorf("the key that starts with %.100q is too long for the destination: delete it, "+
			"or raise --max-key-bytes to at least %d on all nodes there", p.Prefix+string(key), length)
	}
	return err
}

// survey counts the source's keys, and checks that the destination accepts their sizes and leases.
func (a *Adopter) survey(ctx context.Context, p *Plan, src, dst *store) (err error) {
	var ids []int64
	if p.adoptsAllLeases() {
		if ids, err = src.leaseIDs(ctx); err != nil {
			return err
		}
	}
	leases := map[int64]bool{}
	for _, id := range ids {
		leases[id] = true
	}
	var largest int64
	var longest []byte
	err = a.pacedScan(ctx, src, p.spans(), func(page *page) error {
		for _, kv := range page.kvs {
			if err := p.checkKey(kv); err != nil {
				return err
			}
			leases[kv.Lease] = true
			largest = max(largest, size(kv))
			if len(kv.Key) > len(longest) {
				longest = bytes.Clone(kv.Key)
			}
			if p.ordered(kv) {
				puts := len(p.changesAfter(kv, 0))
				p.OrderTime += time.Duration(puts) * stepTime
				p.OrderBytes += int64(puts) * size(kv)
			}
		}
		p.Keys += int64(len(page.kvs))
		p.Bytes += page.bytes
		a.Progress(Record{Spec: p.Spec, Phase: Preparing, Keys: p.Keys})
		return nil
	})
	if err != nil {
		return err
	}
	largest += int64(recordBytes + len(encode(p.Spec)))
	key := []byte(RecordPrefix + p.Name)
	if _, err := dst.Txn(ctx, probe(key, putOp(key, make([]byte, largest), 0))); tooLarge(err) {
		return fmt.Errorf("%w: raise its --max-request-bytes to at least %d", err, largest+recordBytes)
	} else if err != nil {
		return err
	}
	if err := probeKeyLength(ctx, dst, p, longest); err != nil {
		return err
	}
	delete(leases, 0)
	ids, p.Leases = slices.Sorted(maps.Keys(leases)), len(leases)
	if p.leftovers, err = findLeftovers(ctx, src, dst, ids); err != nil {
		return err
	}
	p.ReplacedLeases = len(p.leftovers)
	return checkOwners(ctx, dst, p.owners(), p.leftovers)
}

// checkVacant checks that neither keys nor another adoption occupy the target, as of the returned revision or later.
func (a *Adopter) checkVacant(ctx context.Context, spec *Spec) (revision int64, err error) {
	dst := a.destination(spec.As)
	h, err := dst.header(ctx, 0)
	if err != nil {
		return 0, err
	}
	others, err := a.List(ctx)
	if err != nil {
		return 0, err
	}
	for _, other := range others {
		for _, span := range other.targets() {
			if other.Name != spec.Name && other.Phase != Done && slices.ContainsFunc(spec.targets(), span.Overlaps) {
				return 0, fmt.Errorf("the prefix %q overlaps %q of the adoption %s: the outer one needs --exclude", spec.As, other.As, other.Name)
			}
		}
	}
	return h.Revision, dst.scan(ctx, spec.spans(), func(p *page) error {
		if len(p.kvs) > 0 {
			return fmt.Errorf("the destination already has the key %q: choose an empty tenant with --tenant, or an empty prefix with --as",
				dst.key(p.kvs[0].Key))
		}
		return nil
	})
}

// Create stores a new adoption. Follow does the work.
func (a *Adopter) Create(ctx context.Context, p *Plan) error {
	// An empty release has no effect, but fails if the user or the cluster could not complete an adoption.
	if err := a.destination("").release(ctx, nil, false); err != nil {
		return err
	}
	if err := a.checkTargets(ctx, p.Hiding.Tenants); err != nil {
		return fmt.Errorf("%w: repeat the command", err)
	}
	if err := a.revokeLeftovers(ctx, p); err != nil {
		return err
	}
	key, all := RecordPrefix+p.Name, gate.Prefix(RecordPrefix)
	rec := &Record{
		Spec: p.Spec, Phase: Preparing, ClusterID: p.clusterID, Base: p.BaseRevision, Total: p.Keys,
		HeldTTL: p.heldTTL, Clone: p.Clone, Updated: time.Now(),
	}
	for {
		revision, err := a.checkVacant(ctx, &p.Spec)
		if err != nil {
			return err
		}
		others, err := a.List(ctx)
		if err != nil {
			return err
		}
		rec.HeldTTL = unusedHeldTTL(rec.HeldTTL, others)
		value := encode(rec)
		noneNewer := &pb.Compare{
			Key: all.Start, RangeEnd: all.End, Target: pb.Compare_CREATE, Result: pb.Compare_LESS,
			TargetUnion: &pb.Compare_CreateRevision{CreateRevision: revision + 1},
		}
		resp, err := a.destination("").Txn(ctx, &pb.TxnRequest{
			Compare: []*pb.Compare{gate.Modified(key, pb.Compare_EQUAL, 0), noneNewer},
			Success: []*pb.RequestOp{putOp([]byte(key), value, 0), putOp([]byte(tenantsPrefix+p.Name), encodeTenants(p.Hiding.Tenants), 0)},
			Failure: []*pb.RequestOp{getOp(key, 0)},
		})
		if err != nil {
			return err
		}
		switch stored := found(resp.Responses[0]); {
		case resp.Succeeded || slices.Equal(stored.GetValue(), value):
			a.pins.pin(p.Name, cmp.Or(stored.GetCreateRevision(), resp.Header.Revision))
			return nil
		case stored != nil:
			return fmt.Errorf("the adoption %s already exists: repeat the command to resume it", p.Name)
		}
	}
}

// prepare closes the prefix and raises the revision.
func (s *session) prepare(ctx context.Context) error {
	if err := s.closePrefix(ctx); err != nil {
		return err
	}
	if err := s.hide(ctx); err != nil { // which also waits for the first setting
		return err
	}
	if _, err := s.adopter.checkVacant(ctx, &s.rec.Spec); err != nil {
		return cmp.Or(s.commit(ctx), fmt.Errorf("%w; pontoon adopt abort %s reopens the prefix, and keeps its keys", err, s.rec.Name))
	}
	if err := s.raise(ctx, s.rec.Base); err != nil {
		return err
	}
	s.rec.Phase, s.rec.Raised = Copying, time.Now()
	s.rec.InOrder = true
	return s.commit(ctx)
}

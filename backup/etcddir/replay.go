package etcddir

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdwal"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// etcd's limits of a lease TTL, in seconds. The lower one is that of the default election timeout.
const (
	leaseTTLMin = 2
	leaseTTLMax = 9_000_000_000
)

// store is the part of etcd's state machine needed to replay the log entries that the database lacks. It must assign
// the same revisions and sub-revisions as etcd, because clients have seen them. Only keys that the requests touch are
// in memory.
type store struct {
	requests []*pb.InternalRaftRequest
	first    uint64 // log index of requests[0]
	touched  touched
	release  string // the cluster version, which is that of the oldest member

	keys            map[string]*restore.Version // live ones
	leases          map[int64]restore.Lease
	alarms          map[alarm]bool
	users           users
	revision, floor ids.Revision

	versions []restore.Version // written by the requests
	op       uint32            // the number of changes so far in the current request: the next sub-revision
}

type alarm struct {
	member uint64
	kind   pb.AlarmType
}

func newStore(c *etcdfile.Content, db *etcdfile.File, entries []*raftpb.Entry) (s *store, err error) {
	s = &store{
		first: c.Applied + 1, release: c.Release, revision: revisionOf(c), floor: max(c.Finished, c.Scheduled),
		keys: map[string]*restore.Version{}, leases: map[int64]restore.Lease{}, alarms: map[alarm]bool{},
		touched: touched{keys: map[string]bool{}, leases: map[int64]bool{}},
	}
	for _, l := range c.Leases {
		s.leases[l.ID] = restore.Lease(l)
	}
	for _, e := range entries {
		r, err := etcdwal.Request(e)
		if err != nil {
			return nil, err
		}
		s.requests = append(s.requests, r)
		s.touched.txn(asTxn(r))
		s.touched.lease(r.GetLeaseRevoke().GetID())
	}
	if s.users, err = newUsers(c.Auth); err != nil {
		return nil, err
	}
	if before(s.release, "3.6") {
		if s.users.lenient, err = wasLenient(c.Auth, s.requests); err != nil {
			return nil, err
		}
	}
	return s, db.Records("alarm", func(key, _ []byte) error {
		m := &pb.AlarmMember{}
		err := proto.Unmarshal(key, m)
		s.alarms[alarm{m.MemberID, m.Alarm}] = true
		return err
	})
}

// before reports whether a release such as "3.5" is older than another. An unknown release, "", is the oldest.
func before(release, other string) bool {
	return cmp.Or(cmp.Compare(len(release), len(other)), cmp.Compare(release, other)) < 0
}

// asTxn returns a put, delete or transaction as a transaction, and nil for other requests.
func asTxn(r *pb.InternalRaftRequest) *pb.TxnRequest {
	op := &pb.RequestOp{}
	switch {
	case r.Put != nil:
		op.Request = &pb.RequestOp_RequestPut{RequestPut: r.Put}
	case r.DeleteRange != nil:
		op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r.DeleteRange}
	default:
		return r.Txn
	}
	return &pb.TxnRequest{Success: []*pb.RequestOp{op}}
}

func branches(t *pb.TxnRequest) []*pb.RequestOp { return slices.Concat(t.GetSuccess(), t.GetFailure()) }

// span is a key range in etcd's form, with an end.
type span struct{ key, end []byte }

func (s span) has(key []byte) bool {
	return bytes.Compare(key, s.key) >= 0 && (string(s.end) == "\x00" || bytes.Compare(key, s.end) < 0)
}

// touched is the set of keys that some requests depend on.
type touched struct {
	keys   map[string]bool
	spans  []span
	leases map[int64]bool
	values bool // the values in spans are compared
}

func (t *touched) add(key, end []byte) {
	if len(end) == 0 {
		t.keys[string(key)] = true
	} else {
		t.spans = append(t.spans, span{key, end})
	}
}

func (t *touched) lease(id int64) {
	if id != 0 {
		t.leases[id] = true
	}
}

func (t *touched) txn(r *pb.TxnRequest) {
	for _, c := range r.GetCompare() {
		t.add(c.Key, c.RangeEnd)
		t.values = t.values || c.Target == pb.Compare_VALUE && len(c.RangeEnd) > 0
	}
	for _, op := range branches(r) {
		if p := op.GetRequestPut(); p != nil {
			t.add(p.Key, nil)
			t.lease(p.Lease)
		}
		if d := op.GetRequestDeleteRange(); d != nil {
			t.add(d.Key, d.RangeEnd)
		}
		t.txn(op.GetRequestTxn())
	}
}

// load takes the next version of the database.
func (s *store) load(v *restore.Version) {
	t := &s.touched
	named := t.keys[string(v.Key)]
	wanted := named || t.leases[v.Lease] || slices.ContainsFunc(t.spans, func(s span) bool { return s.has(v.Key) })
	if v.Tombstone || !wanted {
		delete(s.keys, string(v.Key))
		return
	}
	kept := *v
	kept.Key, kept.Value = bytes.Clone(v.Key), nil
	if named || t.values {
		kept.Value = bytes.Clone(v.Value)
	}
	s.keys[string(v.Key)] = &kept
}

// replay applies the requests.
func (s *store) replay() error {
	for i, r := range s.requests {
		if err := s.apply(r); err != nil {
			return fmt.Errorf("failed to apply WAL entry %d: %w", s.first+uint64(i), err)
		}
		if s.op > 0 {
			s.revision, s.op = s.revision+1, 0
		}
	}
	return nil
}

// apply applies one request. One that etcd has rejected changes nothing.
func (s *store) apply(r *pb.InternalRaftRequest) error {
	if v := r.ClusterVersionSet; v != nil {
		s.release = strings.TrimSuffix(v.Ver, ".0")
	}
	if s.users.behind(r.Header) {
		return ambiguous("etcd has counted more changes of users and roles")
	}
	if method, request := etcdwal.AuthChange(r); method != "" {
		if s.users.copy.CheckRoot(identity(r.Header)) != nil {
			return s.denied()
		}
		return s.users.change(method, request, before(s.release, "3.7"))
	}
	if a := r.Alarm; a != nil && a.Action != pb.AlarmRequest_GET {
		s.alarms[alarm{a.MemberID, a.Alarm}] = a.Action == pb.AlarmRequest_ACTIVATE
	}
	txn := asTxn(r)
	grows := r.LeaseGrant != nil ||
		slices.ContainsFunc(branches(txn), func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil })
	if s.alarmed(pb.AlarmType_CORRUPT) || grows && s.alarmed(pb.AlarmType_NOSPACE) {
		return nil
	}
	if putsNested(txn) && s.alarmed(pb.AlarmType_NOSPACE) {
		return ambiguous("it has a nested put during a NOSPACE alarm")
	}
	if ok, err := s.permitted(r); !ok {
		return cmp.Or(err, s.denied())
	}
	switch {
	case txn != nil:
		s.execute(s.choose(txn, nil))
	case r.Compaction != nil && ids.Revision(r.Compaction.Revision) <= s.revision:
		s.floor = max(s.floor, ids.Revision(r.Compaction.Revision))
	case r.LeaseGrant != nil:
		g := r.LeaseGrant
		if _, exists := s.leases[g.ID]; !exists && g.ID != 0 && g.TTL <= leaseTTLMax {
			s.leases[g.ID] = restore.Lease{ID: g.ID, TTL: max(g.TTL, leaseTTLMin)}
		}
	case r.LeaseRevoke != nil:
		s.delete(s.attached(r.LeaseRevoke.ID))
		delete(s.leases, r.LeaseRevoke.ID)
	}
	return nil
}

// denied is the result of a request without permission. Older releases skip the checks during a NOSPACE alarm.
func (s *store) denied() error {
	if s.alarmed(pb.AlarmType_NOSPACE) {
		return ambiguous("it lacks a permission during a NOSPACE alarm")
	}
	return nil
}

// putsNested reports whether a transaction has a put at any depth. Only some releases charge a nested one to the quota.
func putsNested(t *pb.TxnRequest) bool {
	return slices.ContainsFunc(branches(t), func(op *pb.RequestOp) bool {
		return op.GetRequestPut() != nil || putsNested(op.GetRequestTxn())
	})
}

func (s *store) alarmed(kind pb.AlarmType) bool {
	for a, active := range s.alarms {
		if active && a.kind == kind {
			return true
		}
	}
	return false
}

// choose appends the operations that a transaction executes. All comparisons see the state before it.
func (s *store) choose(t *pb.TxnRequest, ops []*pb.RequestOp) []*pb.RequestOp {
	branch := t.Success
	if slices.ContainsFunc(t.Compare, func(c *pb.Compare) bool { return !s.holds(c) }) {
		branch = t.Failure
	}
	for _, op := range branch {
		if nested := op.GetRequestTxn(); nested != nil {
			ops = s.choose(nested, ops)
		} else {
			ops = append(ops, op)
		}
	}
	return ops
}

func (s *store) holds(c *pb.Compare) bool {
	found := s.find(c.Key, c.RangeEnd)
	if len(found) == 0 {
		return c.Target != pb.Compare_VALUE && compare(c, &restore.Version{})
	}
	return !slices.ContainsFunc(found, func(v *restore.Version) bool { return !compare(c, v) })
}

func compare(c *pb.Compare, v *restore.Version) bool {
	order := 0
	switch c.Target {
	case pb.Compare_VALUE:
		order = bytes.Compare(v.Value, c.GetValue())
	case pb.Compare_CREATE:
		order = cmp.Compare(int64(v.Create), c.GetCreateRevision())
	case pb.Compare_MOD:
		order = cmp.Compare(int64(v.Mod), c.GetModRevision())
	case pb.Compare_VERSION:
		order = cmp.Compare(v.Version.Version, c.GetVersion())
	case pb.Compare_LEASE:
		order = cmp.Compare(v.Lease, c.GetLease())
	}
	switch c.Result {
	case pb.Compare_EQUAL:
		return order == 0
	case pb.Compare_NOT_EQUAL:
		return order != 0
	case pb.Compare_GREATER:
		return order > 0
	case pb.Compare_LESS:
		return order < 0
	}
	return true
}

// execute executes all operations, or none if one of them fails.
func (s *store) execute(ops []*pb.RequestOp) {
	if slices.ContainsFunc(ops, s.fails) {
		return
	}
	for _, op := range ops {
		if p := op.GetRequestPut(); p != nil {
			s.put(p)
		}
		if d := op.GetRequestDeleteRange(); d != nil {
			s.delete(s.find(d.Key, d.RangeEnd))
		}
	}
}

// changes reports whether execute would change a key.
func (s *store) changes(ops []*pb.RequestOp) bool {
	return !slices.ContainsFunc(ops, s.fails) && slices.ContainsFunc(ops, func(op *pb.RequestOp) bool {
		d := op.GetRequestDeleteRange()
		return op.GetRequestPut() != nil || d != nil && len(s.find(d.Key, d.RangeEnd)) > 0
	})
}

func (s *store) fails(op *pb.RequestOp) bool {
	if p := op.GetRequestPut(); p != nil {
		_, granted := s.leases[p.Lease]
		return p.Lease != 0 && !granted || (p.IgnoreValue || p.IgnoreLease) && s.keys[string(p.Key)] == nil
	}
	at := ids.Revision(op.GetRequestRange().GetRevision())
	return at != 0 && (at > s.revision || at < cmp.Or(s.floor, -1))
}

func (s *store) put(p *pb.PutRequest) {
	v := restore.Version{Key: p.Key}
	v.Create, v.Version.Version, v.Value, v.Lease = s.revision+1, 1, p.Value, p.Lease
	if old := s.keys[string(p.Key)]; old != nil {
		v.Create, v.Version.Version = old.Create, old.Version.Version+1
		if p.IgnoreValue {
			v.Value = old.Value
		}
		if p.IgnoreLease {
			v.Lease = old.Lease
		}
	}
	s.write(&v)
	s.keys[string(p.Key)] = &v
}

func (s *store) delete(keys []*restore.Version) {
	for _, old := range keys {
		v := restore.Version{Key: old.Key, Tombstone: true}
		s.write(&v)
		delete(s.keys, string(old.Key))
	}
}

func (s *store) write(v *restore.Version) {
	v.Mod, v.Op = s.revision+1, s.op
	s.versions = append(s.versions, *v)
	s.op++
}

// find returns the live keys of a range, in order.
func (s *store) find(key, end []byte) []*restore.Version {
	if len(end) > 0 {
		return s.filter(func(v *restore.Version) bool { return span{key, end}.has(v.Key) })
	}
	if v := s.keys[string(key)]; v != nil {
		return []*restore.Version{v}
	}
	return nil
}

// attached returns the keys of a lease, in order.
func (s *store) attached(lease int64) []*restore.Version {
	if _, granted := s.leases[lease]; !granted {
		return nil
	}
	return s.filter(func(v *restore.Version) bool { return v.Lease == lease })
}

func (s *store) filter(keep func(*restore.Version) bool) (out []*restore.Version) {
	for _, v := range s.keys {
		if keep(v) {
			out = append(out, v)
		}
	}
	slices.SortFunc(out, func(a, b *restore.Version) int { return bytes.Compare(a.Key, b.Key) })
	return out
}

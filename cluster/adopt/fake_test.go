package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// keyBytesMax is the --max-key-bytes of a fake.
const keyBytesMax = 64 << 10

// fake is a minimal etcd with the settings of package gate. Its world's mutex guards it.
type fake struct {
	id              uint64
	revision, floor int64
	log             []*mvccpb.Event
	live            map[string]*mvccpb.KeyValue
	leases          map[int64]int64
	alarms          map[uint64]bool
	closed          map[string][]byte // by setting
	partial         map[string]bool   // the same
	tokens          map[string]uint64 // the same; nil: ignored, as by 0.5.0
	opsMax          int
	version         string
	ignoresAlarms   bool
	down            bool
	pontoon         bool // it has fences instead of alarms
	noSeries        bool // like 0.4.0
	full            bool
	delay           time.Duration  // added to each round trip
	registered      map[int64]bool // leases that have had a key
	stalls          int            // steps of series that had to register a lease
	restores        int
	owners          map[int64]*pontoonpb.LeaseOwner
	tenants         []*pontoonpb.AuthTenant
	walked          int           // counts the keys of requested spans
	loaded          map[int64]int // bytes of values that reads have loaded, by millisecond
}

func newFake(id uint64) *fake {
	return &fake{
		id: id, revision: 1, live: map[string]*mvccpb.KeyValue{}, leases: map[int64]int64{}, alarms: map[uint64]bool{},
		closed: map[string][]byte{}, partial: map[string]bool{}, tokens: map[string]uint64{}, opsMax: 128, version: "3.7.0",
		owners: map[int64]*pontoonpb.LeaseOwner{}, registered: map[int64]bool{}, loaded: map[int64]int{},
	}
}

func (f *fake) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: f.id, Revision: f.revision}
}

func (f *fake) stopped() bool {
	return len(f.alarms) > 0 && !f.ignoresAlarms || f.pontoon && f.anyClosed()
}

// backup returns a function that restores the keys and leases, which breaks all watches.
func (f *fake) backup() (restore func()) {
	revision, floor, log, live, leases := f.revision, f.floor, slices.Clone(f.log), maps.Clone(f.live), maps.Clone(f.leases)
	return func() {
		f.revision, f.floor, f.log, f.live, f.leases = revision, floor, log, live, leases
		f.restores++
		clear(f.alarms)
		clear(f.closed)
		clear(f.partial)
		clear(f.tokens)
	}
}

// erase replaces the store with an empty one that has the same ID.
func (f *fake) erase() {
	f.revision, f.floor, f.log, f.live, f.leases = 1, 0, nil, map[string]*mvccpb.KeyValue{}, map[int64]int64{}
	f.restores++
}

func (f *fake) anyClosed() bool { return len(f.closed) > 0 }

func within(key, start, end []byte) bool {
	if len(end) == 0 {
		return bytes.Equal(key, start)
	}
	return bytes.Compare(key, start) >= 0 && (string(end) == "\x00" || bytes.Compare(key, end) < 0)
}

// at returns keys at a revision, even a compacted one.
func (f *fake) at(revision int64, start, end []byte) (kvs []*mvccpb.KeyValue) {
	state := f.live
	if kv := state[string(start)]; len(end) == 0 && (revision == 0 || kv != nil && kv.ModRevision <= revision) {
		return slices.DeleteFunc([]*mvccpb.KeyValue{kv}, func(kv *mvccpb.KeyValue) bool { return kv == nil })
	}
	if revision != 0 && revision != f.revision {
		state = map[string]*mvccpb.KeyValue{}
		for _, e := range f.log {
			if e.Kv.ModRevision <= revision && within(e.Kv.Key, start, end) {
				state[string(e.Kv.Key)] = e.Kv
			}
		}
	}
	for _, kv := range state {
		if kv.CreateRevision != 0 && within(kv.Key, start, end) {
			kvs = append(kvs, kv)
		}
	}
	slices.SortFunc(kvs, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
	return kvs
}

func (f *fake) read(r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if r.Revision != 0 && r.Revision < f.floor {
		return nil, rpctypes.ErrGRPCCompacted
	} else if r.Revision > f.revision {
		return nil, rpctypes.ErrGRPCFutureRev
	}
	resp := &pb.RangeResponse{Header: f.header(), Kvs: f.at(r.Revision, r.Key, r.RangeEnd)}
	resp.Count = int64(len(resp.Kvs))
	f.walked += len(resp.Kvs)
	if resp.More = r.Limit > 0 && len(resp.Kvs) > int(r.Limit); resp.More {
		resp.Kvs = resp.Kvs[:r.Limit]
	}
	for i, kv := range resp.Kvs {
		if !r.KeysOnly || f.version < "3.7" {
			f.loaded[time.Now().UnixMilli()] += len(kv.Value)
		}
		if r.KeysOnly {
			resp.Kvs[i] = &mvccpb.KeyValue{Key: kv.Key}
		}
	}
	return resp, nil
}

func (f *fake) holds(c *pb.Compare) bool {
	var have int64
	for _, kv := range f.at(0, c.Key, c.RangeEnd) {
		if have = max(have, kv.CreateRevision); c.Target == pb.Compare_MOD {
			have = max(have, kv.ModRevision)
		}
	}
	results := []pb.Compare_CompareResult{pb.Compare_LESS, pb.Compare_EQUAL, pb.Compare_GREATER}
	return c.Result == results[1+cmp.Compare(have, c.GetModRevision()+c.GetCreateRevision())]
}

func (f *fake) admit(r *pb.TxnRequest) error {
	switch {
	case len(r.Success) == 0 || r.Success[0].GetRequestRange() != nil || gate.FromAdopter(r):
	case bytes.HasPrefix(r.Success[0].GetRequestDeleteRange().GetKey(), []byte(gate.StatePrefix)):
	case f.full && r.Success[0].GetRequestPut() != nil:
		return rpctypes.ErrGRPCNoSpace
	case f.anyClosed():
		return status.Error(codes.FailedPrecondition, "closed")
	case f.stopped():
		return rpctypes.ErrGRPCCorrupt
	}
	return nil
}

// opsOf counts as etcd's --max-txn-ops does.
func opsOf(r *pb.TxnRequest) (nested int) {
	for _, op := range r.GetSuccess() {
		nested = max(nested, opsOf(op.GetRequestTxn()))
	}
	return len(r.GetSuccess()) + nested
}

func (f *fake) branch(r *pb.TxnRequest) (ops []*pb.RequestOp, succeeded bool) {
	if slices.ContainsFunc(r.GetCompare(), func(c *pb.Compare) bool { return !f.holds(c) }) {
		return r.Failure, false
	}
	return r.GetSuccess(), true
}

func (f *fake) txn(r *pb.TxnRequest) (*pb.TxnResponse, error) {
	if opsOf(r) > f.opsMax {
		return nil, rpctypes.ErrGRPCTooManyOps
	} else if proto.Size(r) > 3<<19 {
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	for _, op := range r.GetSuccess() {
		if len(op.GetRequestPut().GetKey()) > keyBytesMax {
			return nil, status.Error(codes.InvalidArgument, "pontoon: the key is too long for --max-key-bytes")
		}
	}
	ops, succeeded := f.branch(r)
	resp, all := &pb.TxnResponse{Succeeded: succeeded}, slices.Clone(ops)
	for _, op := range ops {
		nested, _ := f.branch(op.GetRequestTxn())
		all = append(all, nested...)
	}
	for _, op := range all {
		if id := op.GetRequestPut().GetLease(); id != 0 && f.leases[id] == 0 {
			return nil, rpctypes.ErrGRPCLeaseNotFound
		}
	}
	f.write(all...)
	for _, op := range ops {
		out := &pb.ResponseOp_ResponseRange{}
		if get := op.GetRequestRange(); get != nil {
			var err error
			if out.ResponseRange, err = f.read(get); err != nil {
				return nil, err
			}
		}
		resp.Responses = append(resp.Responses, &pb.ResponseOp{Response: out})
	}
	resp.Header = f.header()
	return resp, nil
}

func (f *fake) write(ops ...*pb.RequestOp) {
	next := f.revision + 1
	for _, op := range ops {
		if p := op.GetRequestPut(); p != nil {
			f.registered[p.Lease] = true
			created := cmp.Or(f.live[string(p.Key)].GetCreateRevision(), next)
			kv := &mvccpb.KeyValue{Key: p.Key, Value: p.Value, Lease: p.Lease, CreateRevision: created, ModRevision: next}
			f.live[string(p.Key)], f.log, f.revision = kv, append(f.log, &mvccpb.Event{Kv: kv}), next
		} else if d := op.GetRequestDeleteRange(); d != nil {
			for _, kv := range f.at(0, d.Key, d.RangeEnd) {
				delete(f.live, string(kv.Key))
				f.log = append(f.log, &mvccpb.Event{Type: mvccpb.DELETE, Kv: &mvccpb.KeyValue{Key: kv.Key, ModRevision: next}})
				f.revision = next
			}
		}
	}
}

func (f *fake) put(key, value string, lease int64) { f.write(putOp([]byte(key), []byte(value), lease)) }

func (f *fake) attached(id int64) (keys [][]byte) {
	for _, kv := range f.live {
		if kv.Lease == id {
			keys = append(keys, kv.Key)
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

func (f *fake) revoke(id int64) {
	var ops []*pb.RequestOp
	for _, key := range f.attached(id) {
		ops = append(ops, deleteOp(key, nil))
	}
	f.write(ops...)
	delete(f.leases, id)
}

func (f *fake) serve(req any) (proto.Message, error) {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return f.read(r)
	case *pb.TxnRequest:
		if gate.FromAdopter(r) && !f.noSeries {
			return gate.Commit(context.Background(), r, func(_ context.Context, step *pb.TxnRequest) (*pb.TxnResponse, error) {
				if id := step.Success[0].GetRequestPut().GetLease(); id != 0 && !f.registered[id] {
					f.stalls++
				}
				return f.txn(step)
			})
		}
		if err := f.admit(r); err != nil {
			return nil, err
		}
		return f.txn(r)
	case *pontoonpb.OwnedLease:
		f.owners[r.Id] = r.Owner
		return f.serve(&pb.LeaseGrantRequest{ID: r.Id, TTL: r.Ttl})
	case *pontoonpb.SettingsRequest:
		resp := &pontoonpb.SettingsResponse{}
		for name, value := range f.closed {
			resp.Settings = append(resp.Settings, &pontoonpb.SettingRecord{Name: name, Value: value})
		}
		for name, set := range f.partial {
			if set {
				resp.Settings = append(resp.Settings, &pontoonpb.SettingRecord{Name: name, Value: []byte(gate.PartialValue)})
			}
		}
		return resp, nil
	case *pb.CompactionRequest:
		f.floor = max(f.floor, r.Revision)
	case *pb.LeaseGrantRequest:
		if f.leases[r.ID] != 0 {
			return nil, rpctypes.ErrGRPCLeaseExist
		}
		f.leases[r.ID] = r.TTL
	case *pb.LeaseTimeToLiveRequest:
		resp := &pb.LeaseTimeToLiveResponse{GrantedTTL: f.leases[r.ID]}
		if r.Keys && resp.GrantedTTL != 0 {
			resp.Keys = f.attached(r.ID)
		}
		return resp, nil
	case *pb.LeaseLeasesRequest:
		resp := &pb.LeaseLeasesResponse{}
		for id := range f.leases {
			resp.Leases = append(resp.Leases, &pb.LeaseStatus{ID: id})
		}
		return resp, nil
	case *pb.StatusRequest:
		return &pb.StatusResponse{Version: f.version}, nil
	case *pb.AlarmRequest:
		if r.Action == pb.AlarmRequest_ACTIVATE && f.pontoon {
			return nil, status.Error(codes.Unimplemented, "no alarms")
		} else if r.Action == pb.AlarmRequest_ACTIVATE {
			f.alarms[r.MemberID] = true
		} else if r.Action == pb.AlarmRequest_DEACTIVATE {
			delete(f.alarms, r.MemberID)
		}
		resp := &pb.AlarmResponse{}
		for id := range f.alarms {
			resp.Alarms = append(resp.Alarms, &pb.AlarmMember{MemberID: id})
		}
		return resp, nil
	case *pontoonpb.SettingRecord:
		if r.FencingToken != 0 && r.FencingToken < f.tokens[r.Name] {
			return nil, gate.ErrStaleToken
		}
		if f.tokens != nil {
			f.tokens[r.Name] = r.FencingToken
		}
		f.set(r.Name, r.Value)
	case *pontoonpb.AdoptionReleaseRequest:
		for _, l := range r.Leases {
			if held := f.leases[l.Id] == l.HeldTtl; held && r.Revoke {
				f.revoke(l.Id)
			} else if held {
				f.leases[l.Id] = max(l.Ttl, 1)
			}
		}
	}
	return f.serveTenants(req)
}

func (f *fake) set(name string, value []byte) {
	switch name {
	case gate.RevisionSetting:
		f.revision = max(f.revision, gate.ParseRevision(value))
	default:
		if strings.HasPrefix(name, gate.PartialSetting) {
			f.partial[name] = len(value) > 0
			return
		}
		if f.closed[name] = value; len(value) == 0 {
			delete(f.closed, name)
		}
	}
}

func revokes(req any) bool {
	r, _ := req.(*pontoonpb.AdoptionReleaseRequest)
	return r.GetRevoke()
}

// changesPrefix reports whether a request closes or opens a prefix of the destination.
func changesPrefix(req any) bool {
	setting, ok := req.(*pontoonpb.SettingRecord)
	return ok && gate.IsClosedSetting(setting.Name) && !strings.HasPrefix(setting.Name, gate.PartialSetting)
}

var (
	errLost   = status.Error(codes.Unavailable, "lost")
	errKilled = errors.New("killed")
)

// link is a process's connection to a fake. It loses requests and responses, and delivers transactions,
// revocations and changes of a prefix late.
type link struct {
	*process
	to *fake
}

func (l link) Invoke(ctx context.Context, _ string, req, resp any, _ ...grpc.CallOption) error {
	w := l.world
	time.Sleep(w.latency(req) + l.to.delay)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.before != nil {
		if err := w.before(l, req); err != nil {
			return err
		}
	}
	if l.calls--; l.calls < 0 {
		return errKilled
	} else if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	} else if l.to.down {
		return errLost
	}
	if err := l.to.checkBinding(ctx, req); err != nil {
		return err
	}
	if w.fault() {
		if isA[*pb.TxnRequest](req) || revokes(req) || changesPrefix(req) {
			w.late = append(w.late, func() { _, _ = l.to.serve(req) })
		}
		return errLost
	}
	out, err := l.to.serve(req)
	if w.check(); w.fault() {
		return errLost
	}
	if err == nil && out != nil {
		proto.Merge(resp.(proto.Message), out)
	}
	return err
}

func (l link) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return &fakeWatch{link: l, ctx: ctx, requests: make(chan *pb.WatchRequest, 1024)}, nil
}

// fakeWatch catches up whenever it gets a request.
type fakeWatch struct {
	grpc.ClientStream
	link
	ctx      context.Context
	requests chan *pb.WatchRequest
	watcher  *pb.WatchCreateRequest
	restores int
	out      []*pb.WatchResponse
}

func (s *fakeWatch) SendMsg(m any) error {
	s.requests <- m.(*pb.WatchRequest)
	return nil
}

func (s *fakeWatch) RecvMsg(m any) error {
	for len(s.out) == 0 {
		select {
		case <-s.ctx.Done():
			return s.ctx.Err()
		case req := <-s.requests:
			time.Sleep(time.Millisecond + time.Duration(s.to.id) + s.to.delay)
			for len(s.requests) > 0 { // they were in flight at the same time
				<-s.requests
			}
			s.world.locked(func() { s.respond(req) })
		}
	}
	if s.out[0] == nil {
		return errLost
	}
	proto.Merge(m.(proto.Message), s.out[0])
	s.out = s.out[1:]
	return nil
}

func (s *fakeWatch) respond(req *pb.WatchRequest) {
	f := s.to
	if create := req.GetCreateRequest(); create != nil {
		s.watcher, s.out = create, append(s.out, &pb.WatchResponse{Header: f.header(), Created: true})
		s.restores = f.restores
	}
	if s.restores != f.restores {
		s.out = append(s.out, nil)
		return
	}
	if s.watcher.StartRevision < f.floor {
		s.out = append(s.out, &pb.WatchResponse{Header: f.header(), Canceled: true, CompactRevision: f.floor})
		return
	}
	var last *pb.WatchResponse
	for _, e := range f.log {
		if e.Kv.ModRevision >= s.watcher.StartRevision && within(e.Kv.Key, s.watcher.Key, s.watcher.RangeEnd) {
			if last != nil {
				last.Fragment = last.Events[0].Kv.ModRevision == e.Kv.ModRevision
			}
			last = &pb.WatchResponse{Header: f.header(), Events: []*mvccpb.Event{e}}
			s.out = append(s.out, last)
		}
	}
	s.watcher.StartRevision, s.out = f.revision+1, append(s.out, &pb.WatchResponse{Header: f.header()})
	if f.down || s.world.fault() {
		s.out[s.world.rng.IntN(len(s.out))] = nil
	}
}

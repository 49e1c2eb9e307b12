package rangegroup

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// What clients do in the simulation of leases, and what must be true in the end. No key outlives its lease.
// No key is deleted by the revocation of a lease that it is not attached to. All keys of a lease are deleted
// at one revision.

var leaseSeed = flag.Uint64("lease.seed", 0, "run only this seed of the leases' model test")

func stackOf(p any) string { return fmt.Sprintf("%v\n%s", p, debug.Stack()) }

// leasePut is a request of one range.
type leasePut struct {
	op      proto.Message
	lease   int64 // that it names
	key     string
	value   string
	begun   int
	answers int
	resp    proto.Message
	err     error
}

// client makes some request.
func (w *leaseSim) client() {
	if w.quiet || len(w.clients) > 60 {
		return
	}
	switch w.rng.IntN(12) {
	case 0, 1, 2:
		w.grant()
	case 3:
		w.list()
	case 4, 5:
		w.sweep(w.ranges[w.rng.IntN(2)])
	default:
		w.write(w.ranges[w.rng.IntN(2)])
	}
}

func (w *leaseSim) grant() {
	g := &simGrant{id: w.leaseID()}
	w.grants = append(w.grants, g)
	w.incarnations++
	inc := w.incarnations
	w.sendRecord(&pontoonpb.GrantLeaseRequest{Id: g.id, Incarnation: inc, Ttl: 1e6}, func(m proto.Message, err error) {
		if g.over = true; err == nil && !m.(*pontoonpb.GrantLeaseReply).Exists {
			w.begun[inc] = w.now
		}
	})
}

func (w *leaseSim) list() {
	for id, inc := range w.current {
		l := &simList{name: &pontoonpb.LeaseName{Id: id, Incarnation: inc}, sr: w.ranges[w.rng.IntN(2)]}
		w.lists = append(w.lists, l)
		op := &pontoonpb.LeaseKeysRequest{Id: id, Incarnation: inc, Span: wire.SpanToProto(l.sr.span)}
		w.send(l.sr, op, nil, func(m proto.Message, err error) {
			if l.over = true; err == nil {
				l.reply = m.(*pontoonpb.LeaseKeysReply)
			}
		})
		return
	}
}

// write puts a key. If it deletes one, it also puts another at the same revision: only revocations delete
// without a put.
func (w *leaseSim) write(sr *simRange) {
	p := &leasePut{key: sr.keys[w.rng.IntN(2)], value: fmt.Sprintf("p%d", len(w.clients)), begun: w.now}
	if w.rng.IntN(4) > 0 {
		p.lease = w.leaseID()
	}
	put := &pb.PutRequest{Key: []byte(p.key), Value: []byte(p.value), Lease: p.lease}
	del := func(key, end string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
			RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}}}
	}
	then := func(r *pb.PutRequest) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	}
	txn := func(ops ...*pb.RequestOp) proto.Message { return &pb.TxnRequest{Success: ops} }
	switch w.rng.IntN(8) {
	case 0: // attached as before
		p.lease, put.Lease, put.IgnoreLease = 0, 0, true
		p.op = put
	case 1: // deletes the other key
		other := sr.keys[0]
		if other == p.key {
			other = sr.keys[1]
		}
		p.op = txn(del(other, ""), then(put))
	case 2: // a nested one deletes the key, and it is put again
		p.op = txn(&pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{
			Success: []*pb.RequestOp{del(p.key, "")}}}}, then(put))
	case 3: // puts the other way round
		p.op = txn(then(put), then(&pb.PutRequest{Key: []byte(p.key + "!"), Lease: w.leaseID()}))
		p.lease = 0 // the client is not told which lease it fails for
	default:
		p.op = put
	}
	w.clients = append(w.clients, p)
	w.send(sr, p.op, nil, func(m proto.Message, err error) {
		p.answers++
		p.resp, p.err = m, err
		if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) && p.lease != 0 {
			w.notFound(p.lease, p.begun, p.value)
		}
	})
}

// notFound: a client must not be told that a lease does not exist if it existed all the time.
func (w *leaseSim) notFound(lease int64, since int, who string) {
	for inc, id := range w.granted {
		begun, heard := w.begun[inc]
		if id == lease && heard && begun < since && w.ends[inc] == 0 {
			w.violate("%s began in step %d and was told that there is no lease %d, which was granted by step %d and not ended",
				who, since, lease, begun)
		}
	}
}

// history returns what the log of a range made of its keys, in the order of revisions, with the lease of each
// version.
func (w *leaseSim) history(sr *simRange) map[string][]leaseVersion {
	out := map[string][]leaseVersion{}
	l := sr.leader()
	for _, e := range l.g.log[:l.g.commit+1-l.g.first] {
		if len(e.GetData()) == 0 {
			continue
		}
		h, ws, err := logentry.Decode(e.GetData())
		w.check(err)
		var keys []string
		w.check(storage.DecodeWrites(ws, func(key []byte, v *storage.Version) error {
			if v.Replaced {
				return nil // it is in the operation of the version that has replaced it
			}
			own := *v
			own.Value = bytes.Clone(v.Value)
			k := string(ids.EtcdKey(key))
			keys, out[k] = append(keys, k), append(out[k], leaseVersion{Version: own})
			return nil
		}))
		next := map[string]int{} // the place of a key's next version of the entry
		for _, k := range keys {
			next[k]--
		}
		for k, n := range next {
			next[k] = len(out[k]) + n
		}
		i := -1
		for _, op := range readOps(ws) {
			switch {
			case op.key[0] == ids.SpaceUser:
				i++
				list, at := out[keys[i]], next[keys[i]]
				if v := &list[at]; at > 0 && v.Lease != 0 && !v.Tombstone {
					v.incarnation = list[at-1].incarnation // unless the index says otherwise
				}
				next[keys[i]]++
			case op.key[0] == 0x12 && op.key[1] == storage.KeyedLeaseKey && !op.del:
				entry := &pontoonpb.LeaseKey{}
				w.check(proto.Unmarshal(op.value, entry))
				v := &out[keys[i]][next[keys[i]]-1]
				if v.Lease != entry.Id {
					w.violate("%s@%d has lease %d, the index says %d", keys[i], v.Mod, v.Lease, entry.Id)
				}
				v.incarnation = entry.Incarnation
			}
		}
		for _, d := range h.Deletes {
			w.deleteSpan(out, d)
		}
	}
	return out
}

// deleteSpan does what the engine does.
func (w *leaseSim) deleteSpan(out map[string][]leaseVersion, d storage.SpanDelete) {
	n := int64(0)
	for _, k := range slices.Sorted(maps.Keys(out)) {
		last := out[k][len(out[k])-1]
		other := d.Lease != 0 && (last.Lease != d.Lease || last.incarnation != d.Incarnation)
		if !d.Span.Contains(ids.UserKey([]byte(k))) || last.Tombstone || other || d.Limit > 0 && n == d.Limit {
			continue
		}
		n++
		out[k] = append(out[k], leaseVersion{Mod: d.At, Tombstone: true})
	}
}

func (w *leaseSim) judge() {
	histories := map[*simRange]map[string][]leaseVersion{}
	puts := map[ids.Revision]bool{} // revisions at which a key was put: deletions there are no revocations
	for _, sr := range w.ranges {
		if bad := unresolved(sr.leader().g.log); bad != "" {
			w.violate("range %d: %s", sr.id, bad)
		}
		histories[sr] = w.history(sr)
		for _, list := range histories[sr] {
			for _, v := range list {
				puts[v.Mod] = puts[v.Mod] || !v.Tombstone
			}
		}
	}
	revoked := map[uint64]ids.Revision{}
	for _, sr := range w.ranges {
		for k, list := range histories[sr] {
			for i := range list {
				w.judgeVersion(k, list[i:], puts, revoked)
			}
		}
		w.judgeIndex(sr, histories[sr])
	}
	w.judgeRecords()
	w.judgeLists(histories)
	w.judgePuts(histories)
}

// judgeVersion judges the first of some versions by the next one.
func (w *leaseSim) judgeVersion(k string, list []leaseVersion, puts map[ids.Revision]bool, revoked map[uint64]ids.Revision) {
	v := list[0]
	inc := v.incarnation
	if v.Tombstone || v.Lease == 0 {
		return
	}
	if w.granted[inc] != v.Lease {
		w.violate("%s@%d is attached to lease %d.%d, which there never was", k, v.Mod, v.Lease, inc)
		return
	}
	if len(list) == 1 {
		if w.current[v.Lease] != inc {
			w.violate("%s@%d outlives its lease %d.%d", k, v.Mod, v.Lease, inc)
		}
		return
	}
	end := list[1]
	if at := w.gone[inc]; at != 0 && end.Mod > at {
		w.violate("%s@%d was there until %d, its lease %d.%d had gone by %d", k, v.Mod, end.Mod, v.Lease, inc, at)
	}
	if !end.Tombstone || puts[end.Mod] {
		return
	}
	if at := w.marked[inc]; at == 0 || end.Mod <= at {
		w.violate("%s@%d was revoked at %d, its lease %d.%d was marked at %d (0: never)", k, v.Mod, end.Mod, v.Lease, inc, at)
	}
	if at := revoked[inc]; at != 0 && at != end.Mod {
		w.violate("the keys of lease %d.%d were revoked at %d and at %d (%s)", v.Lease, inc, at, end.Mod, k)
	}
	revoked[inc] = end.Mod
}

// judgeIndex compares the replicas' indexes of leases with the leases of their keys.
func (w *leaseSim) judgeIndex(sr *simRange, history map[string][]leaseVersion) {
	want := map[string]string{}
	for k, list := range history {
		if v := list[len(list)-1]; !v.Tombstone && v.Lease != 0 {
			want[k] = fmt.Sprintf("%d.%d", v.Lease, v.incarnation)
		}
	}
	for _, r := range sr.replicas {
		view := r.host.engine.View()
		got := map[string]string{}
		w.check(view.ScanKeyed(storage.KeyedLeaseKey, sr.span, func(key, _, value []byte) bool {
			entry := &pontoonpb.LeaseKey{}
			w.check(proto.Unmarshal(value, entry))
			got[string(ids.EtcdKey(key))] = fmt.Sprintf("%d.%d", entry.Id, entry.Incarnation)
			return true
		}))
		if !maps.Equal(got, want) {
			w.violate("range %d: the index of leases is %v, the keys are attached to %v", sr.id, got, want)
		}
		w.check(view.ScanKeyed(storage.KeyedLease, sr.span, func(key, _, value []byte) bool {
			rec := &pontoonpb.LeaseRegistration{}
			w.check(proto.Unmarshal(value, rec))
			if w.current[rec.Id] != rec.Incarnation {
				w.violate("range %d keeps a registration of lease %d.%d", sr.id, rec.Id, rec.Incarnation)
			}
			return true
		}))
		view.Close()
	}
}

// judgeRecords: the records on every replica are those of the log, and name all spans with keys.
func (w *leaseSim) judgeRecords() {
	for _, r := range w.sys.replicas {
		view := r.host.engine.View()
		records, spans := map[int64]*pontoonpb.LeaseRecord{}, map[int64][]ids.Span{}
		w.check(view.ScanSystem(ids.LeaseSpan, func(key, value []byte) bool {
			id, start, ok := ids.ParseLeaseKey(key)
			rec, span := &pontoonpb.LeaseRecord{}, &pontoonpb.KeySpan{}
			switch {
			case !ok:
				w.violate("unreadable key %q", key)
			case start == nil:
				w.check(proto.Unmarshal(value, rec))
				records[id] = rec
			default:
				w.check(proto.Unmarshal(value, span))
				spans[id] = append(spans[id], wire.SpanFromProto(span))
			}
			return true
		}))
		view.Close()
		if len(records) != len(w.current) {
			w.violate("%d records, want %v", len(records), w.current)
		}
		for id, rec := range records {
			if rec.Incarnation != w.current[id] || rec.Revoking {
				w.violate("record %+v, want incarnation %d", rec, w.current[id])
			}
		}
		for _, sr := range w.ranges {
			view := sr.leader().host.engine.View()
			w.check(view.ScanKeyed(storage.KeyedLeaseKey, sr.span, func(key, _, value []byte) bool {
				entry := &pontoonpb.LeaseKey{}
				w.check(proto.Unmarshal(value, entry))
				if records[entry.Id] == nil || !slices.ContainsFunc(spans[entry.Id], func(s ids.Span) bool { return s.Contains(key) }) {
					w.violate("range %d has key %q of lease %d, whose record names %v", sr.id, key, entry.Id, spans[entry.Id])
				}
				return true
			}))
			view.Close()
		}
	}
}

// judgeLists: a list of a lease's keys is right for its revision.
func (w *leaseSim) judgeLists(histories map[*simRange]map[string][]leaseVersion) {
	for _, l := range w.lists {
		if l.reply == nil {
			continue
		}
		var want, got []string
		for k, list := range histories[l.sr] {
			var at leaseVersion
			for _, v := range list {
				if int64(v.Mod) <= l.reply.Revision {
					at = v
				}
			}
			if !at.Tombstone && at.Lease == l.name.Id && at.incarnation == l.name.Incarnation {
				want = append(want, k)
			}
		}
		for _, k := range l.reply.Keys {
			got = append(got, string(ids.EtcdKey(k)))
		}
		slices.Sort(want)
		if !slices.Equal(got, want) {
			w.violate("lease %v has the keys %q in range %d at %d, not %q", l.name, want, l.sr.id, l.reply.Revision, got)
		}
	}
}

// judgePuts: an acknowledged put is there, and attached to the lease that it named.
func (w *leaseSim) judgePuts(histories map[*simRange]map[string][]leaseVersion) {
	for _, p := range w.clients {
		var found *leaseVersion
		for _, h := range histories {
			for i := range h[p.key] {
				if v := &h[p.key][i]; string(v.Value) == p.value {
					found = v
				}
			}
		}
		var ambiguous *ids.AmbiguousError
		switch {
		case p.answers != 1:
			w.violate("%s was answered %d times", p.value, p.answers)
		case p.err != nil && found != nil && !errors.As(p.err, &ambiguous):
			w.violate("%s is there and was told %v", p.value, p.err)
		case p.err == nil && (found == nil || found.Mod != headerOf(p.resp) || p.lease != 0 && found.Lease != p.lease):
			w.violate("%s (lease %d) was acknowledged at %d, and is %+v", p.value, p.lease, headerOf(p.resp), found)
		}
	}
}

//longtest:long
//longtest:search -rangegroup.seeds=100
func TestLeaseModel(t *testing.T) {
	seeds := seedsOf(300, 30)
	first := 1 + longtest.FirstSeed()
	if *leaseSeed != 0 {
		first, seeds = *leaseSeed, 1
	}
	for seed := first; seed < first+seeds; seed++ {
		if v := newLeaseSim(t, seed).run(2500); v != "" {
			t.Fatalf("seed %d (replay with -lease.seed=%d): %s", seed, seed, v)
		}
	}
}

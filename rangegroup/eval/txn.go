package eval

import (
	"bytes"
	"cmp"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Txn evaluates a transaction that has passed CheckTxn, in etcd's three phases. First, all comparisons are decided on
// the state before the txn, including those of the nested txns that are reached. Then the chosen operations are
// checked against that same state, and one failure fails the txn. Last, they are executed in order, each seeing the
// writes before it. Errors: rpctypes.ErrGRPCLeaseNotFound, ErrGRPCKeyNotFound, ErrGRPCFutureRev, ErrGRPCCompacted,
// ErrGRPCNoSpace, and ErrUndecided.
func Txn(env *Env, r *pb.TxnRequest) (Result, error) {
	e := evaluator{env: env, txn: r}
	path, err := e.decide(r, make([]bool, 0, 8))
	if err != nil {
		return Result{}, err
	}
	if _, err := e.check(r, path); err != nil {
		return Result{}, err
	}
	resp, _, err := e.execute(r, path)
	if err != nil {
		return Result{}, err
	}
	resp.Header.Revision = int64(e.revision())
	return e.result(resp), nil
}

// The path of a txn lists the branch that it and each reached nested txn takes, depth first. check and execute consume
// their part of the path and return the rest.

func branch(r *pb.TxnRequest, succeeded bool) []*pb.RequestOp {
	if succeeded {
		return r.GetSuccess()
	}
	return r.GetFailure()
}

// decide appends the path of a txn.
func (e *evaluator) decide(r *pb.TxnRequest, path []bool) ([]bool, error) {
	succeeded, err := e.compares(r.GetCompare())
	if err != nil {
		return nil, err
	}
	path = append(path, succeeded)
	for _, op := range branch(r, succeeded) {
		if nested, ok := op.Request.(*pb.RequestOp_RequestTxn); ok {
			if path, err = e.decide(nested.RequestTxn, path); err != nil {
				return nil, err
			}
		}
	}
	return path, nil
}

// compares evaluates a list of comparisons. It returns ErrUndecided if one depends on a revision that is not known
// yet, unless another one is false.
func (e *evaluator) compares(list []*pb.Compare) (bool, error) {
	undecided := false
	for _, c := range list {
		holds, decided, err := e.holds(c)
		switch {
		case err != nil:
			return false, err
		case !decided:
			undecided = true
		case !holds:
			return false, nil
		}
	}
	if undecided {
		return false, ErrUndecided
	}
	return true, nil
}

// holds evaluates one comparison, for a key or for all live keys of a span. decided is false if the result depends on
// a revision that is not known yet.
func (e *evaluator) holds(c *pb.Compare) (holds, decided bool, err error) {
	if len(c.RangeEnd) > 0 {
		return e.holdsForAll(c)
	}
	_, v, live, err := e.before(c.Key, c.Target == pb.Compare_VALUE)
	if err != nil {
		return false, false, err
	}
	if !live {
		return e.env.holdsForNone(c), true, nil
	}
	holds, decided = e.env.holdsFor(c, &v)
	return holds, decided, nil
}

// holdsForAll evaluates a comparison over a span. It is false if it is false for any key. An empty span compares like
// one missing key.
func (e *evaluator) holdsForAll(c *pb.Compare) (holds, decided bool, err error) {
	holds, decided = true, true
	none := true
	span, q := ids.UserSpan(c.Key, c.RangeEnd), violations(c)
	err = e.scan(span, 0, q, func(_ []byte, v *storage.Version) bool {
		none = false
		h, d := e.env.holdsFor(c, v)
		if d && !h {
			holds, decided = false, true
			return false
		}
		decided = decided && d
		return true
	})
	if err != nil || !none || e.env.holdsForNone(c) {
		return holds, decided, err
	}
	holds = false
	if q.Filtered() { // the scan may have skipped keys for which it holds
		err = e.scan(span, 0, Query{KeysOnly: true, Limit: 1}, func([]byte, *storage.Version) bool {
			holds = true
			return false
		})
	}
	return holds, decided, err
}

// holdsForNone evaluates a comparison for a missing key. As in etcd, a value comparison is false whatever its
// operator, and the other targets are zero.
func (env *Env) holdsForNone(c *pb.Compare) bool {
	if c.Target == pb.Compare_VALUE {
		return false
	}
	holds, _ := env.holdsFor(c, &storage.Version{})
	return holds
}

// holdsFor evaluates a comparison for one version. Malformed comparisons behave as in etcd: an unknown target compares
// equal, a missing operand is zero, and an unknown operator is true.
func (env *Env) holdsFor(c *pb.Compare, v *storage.Version) (holds, decided bool) {
	order, decided := 0, true
	switch c.Target {
	case pb.Compare_VALUE:
		var want []byte
		if t, ok := c.TargetUnion.(*pb.Compare_Value); ok {
			want = t.Value
		}
		order = bytes.Compare(v.Value, want)
	case pb.Compare_CREATE:
		var want int64
		if t, ok := c.TargetUnion.(*pb.Compare_CreateRevision); ok {
			want = t.CreateRevision
		}
		order, decided = env.compare(v.Create, want)
	case pb.Compare_MOD:
		var want int64
		if t, ok := c.TargetUnion.(*pb.Compare_ModRevision); ok {
			want = t.ModRevision
		}
		order, decided = env.compare(v.Mod, want)
	case pb.Compare_VERSION:
		var want int64
		if t, ok := c.TargetUnion.(*pb.Compare_Version); ok {
			want = t.Version
		}
		order = cmp.Compare(v.Version, want)
	case pb.Compare_LEASE:
		var want int64
		if t, ok := c.TargetUnion.(*pb.Compare_Lease); ok {
			want = t.Lease
		}
		order = cmp.Compare(v.Lease, want)
	}
	switch c.Result {
	case pb.Compare_EQUAL:
		return order == 0, decided
	case pb.Compare_NOT_EQUAL:
		return order != 0, decided
	case pb.Compare_GREATER:
		return order > 0, decided
	case pb.Compare_LESS:
		return order < 0, decided
	}
	return true, true
}

// check returns the first error of the operations on the path, judged by the state before the txn.
func (e *evaluator) check(r *pb.TxnRequest, path []bool) (rest []bool, err error) {
	succeeded, rest := path[0], path[1:]
	for _, op := range branch(r, succeeded) {
		switch o := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			err = e.checkRevision(o.RequestRange.Revision)
		case *pb.RequestOp_RequestPut:
			err = e.checkPut(o.RequestPut)
		case *pb.RequestOp_RequestTxn:
			rest, err = e.check(o.RequestTxn, rest)
		}
		if err != nil {
			return nil, err
		}
	}
	return rest, nil
}

// checkRevision validates the revision of a Range operation. Unlike a standalone Range, a txn does not treat a
// negative one as the current revision.
func (e *evaluator) checkRevision(named int64) error {
	switch {
	case named == 0:
		return nil
	case !e.env.Fresh:
		return ErrUndecided
	case named > int64(e.env.Current):
		return rpctypes.ErrGRPCFutureRev
	case named < int64(e.env.Floor):
		return rpctypes.ErrGRPCCompacted
	}
	return nil
}

func (e *evaluator) checkPut(r *pb.PutRequest) error {
	if err := e.env.checkLease(r.Lease); err != nil {
		return err
	}
	if !r.IgnoreValue && !r.IgnoreLease && len(e.env.Full) == 0 {
		return nil
	}
	key, _, live, err := e.before(r.Key, r.IgnoreValue || r.PrevKv)
	switch {
	case err != nil:
		return err
	case !live && (r.IgnoreValue || r.IgnoreLease):
		return rpctypes.ErrGRPCKeyNotFound
	}
	return e.env.checkQuota(key, live)
}

// execute runs the operations on the path.
func (e *evaluator) execute(r *pb.TxnRequest, path []bool) (resp *pb.TxnResponse, rest []bool, err error) {
	succeeded, rest := path[0], path[1:]
	ops := branch(r, succeeded)
	b := &struct { // allocated together
		resp   pb.TxnResponse
		header pb.ResponseHeader
	}{}
	resp = &b.resp
	resp.Header, resp.Succeeded, resp.Responses = &b.header, succeeded, make([]*pb.ResponseOp, len(ops))
	for i, op := range ops {
		var result *pb.ResponseOp
		switch o := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			result, err = e.put(o.RequestPut)
		case *pb.RequestOp_RequestRange:
			var m *pb.RangeResponse
			m, err = e.rangeOp(o.RequestRange)
			result = &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: m}}
		case *pb.RequestOp_RequestDeleteRange:
			var m *pb.DeleteRangeResponse
			m, err = e.deleteRange(o.RequestDeleteRange)
			result = &pb.ResponseOp{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: m}}
		case *pb.RequestOp_RequestTxn:
			var m *pb.TxnResponse
			m, rest, err = e.execute(o.RequestTxn, rest)
			result = &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: m}}
		default:
			result = &pb.ResponseOp{} // an empty operation; CheckTxn has already rejected those
		}
		if err != nil {
			return nil, nil, err
		}
		resp.Responses[i] = result
	}
	return resp, rest, nil
}

func (e *evaluator) put(r *pb.PutRequest) (*pb.ResponseOp, error) {
	key, prev, live, err := e.now(r.Key, r.PrevKv || r.IgnoreValue)
	if err != nil {
		return nil, err
	}
	if !live && (r.IgnoreValue || r.IgnoreLease) {
		// The key existed when the path was checked. This txn has deleted it since, with a delete up to the end of the
		// keyspace, which the check for duplicate keys misses. etcd crashes in this case.
		return nil, rpctypes.ErrGRPCKeyNotFound
	}
	b := &struct { // allocated together
		op     pb.ResponseOp
		which  pb.ResponseOp_ResponsePut
		resp   pb.PutResponse
		header pb.ResponseHeader
	}{}
	b.op.Response, b.which.ResponsePut, b.resp.Header = &b.which, &b.resp, &b.header
	b.header.Revision = int64(e.env.Self)
	if r.PrevKv && live {
		b.resp.PrevKv = keyValue(key, &prev)
		if err := e.keep(KVSize(b.resp.PrevKv)); err != nil {
			return nil, err
		}
	}
	e.replace(key, &prev)
	e.write(putWrite(e.env.Self, key, r, &prev, live))
	return &b.op, nil
}

func (e *evaluator) deleteRange(r *pb.DeleteRangeRequest) (resp *pb.DeleteRangeResponse, err error) {
	resp = &pb.DeleteRangeResponse{Header: &pb.ResponseHeader{}}
	p, paged := e.env.State.(*Paged)
	switch {
	case len(r.RangeEnd) == 0:
		err = e.deleteKey(r.Key, r.PrevKv, resp)
	case paged:
		err = e.deletePaged(p, r, resp)
	default:
		var blind bool
		if blind, err = e.deleteBlindly(r, resp); err == nil && !blind {
			err = e.deleteKeys(r, resp)
		}
	}
	if err != nil {
		return nil, err
	}
	resp.Header.Revision = int64(e.revision())
	return resp, nil
}

// tombstone adds a deleted key to a response, and returns the write that deletes it. It retains key and value.
func (e *evaluator) tombstone(key []byte, v *storage.Version, prevKV bool, resp *pb.DeleteRangeResponse) (_ Write, err error) {
	resp.Deleted++
	if prevKV {
		kv := keyValue(key, v)
		resp.PrevKvs, err = append(resp.PrevKvs, kv), e.keep(KVSize(kv))
	}
	e.replace(key, v)
	w := Write{Key: key, PrevLease: v.Lease, Version: storage.Version{Mod: e.env.Self, Tombstone: true}}
	w.Version.Lineage.Link = v.Lineage.Next(v.Mod)
	return w, err
}

func (e *evaluator) deleteKey(etcdKey []byte, prevKV bool, resp *pb.DeleteRangeResponse) error {
	key, v, live, err := e.now(etcdKey, prevKV)
	if err != nil || !live {
		return err
	}
	w, err := e.tombstone(key, &v, prevKV, resp)
	e.write(w)
	return err
}

// deleteKeys deletes a span key by key.
func (e *evaluator) deleteKeys(r *pb.DeleteRangeRequest, resp *pb.DeleteRangeResponse) error {
	var writes []Write // added after the scan, which reads e.writes
	var stop error
	size := 0
	err := e.scan(ids.UserSpan(r.Key, r.RangeEnd), 0, Query{WithValue: r.PrevKv}, func(key []byte, v *storage.Version) bool {
		own := *v
		own.Value = bytes.Clone(v.Value)
		var w Write
		w, stop = e.tombstone(bytes.Clone(key), &own, r.PrevKv, resp)
		writes = append(writes, w)
		if size += len(key) + writeOverhead; e.env.DeletesMax > 0 && size > e.env.DeletesMax {
			stop = ErrManyWrites
		}
		return stop == nil
	})
	if err = cmp.Or(err, stop); err != nil {
		return err
	}
	for i := range writes {
		e.write(writes[i])
	}
	return nil
}

// deleteBlindly deletes a span without reading its keys, if the State allows that.
func (e *evaluator) deleteBlindly(r *pb.DeleteRangeRequest, resp *pb.DeleteRangeResponse) (done bool, err error) {
	blind, ok := e.env.State.(SpanDeleter)
	span := ids.UserSpan(r.Key, r.RangeEnd)
	if !ok || r.PrevKv || span.Empty() {
		return false, nil
	}
	if err := e.env.checkSpan(span); err != nil {
		return false, err
	}
	count, ok, err := blind.DeleteSpan(span)
	if err != nil || !ok {
		return false, err
	}
	e.deleteSpan(span, count, resp)
	return true, nil
}

// deleteSpan deletes a span with count keys, without listing them.
func (e *evaluator) deleteSpan(span ids.Span, count int64, resp *pb.DeleteRangeResponse) {
	if count > 0 {
		e.spanDeletes = append(e.spanDeletes, SpanDelete{Span: span, Count: count, Op: uint32(e.ops)})
		e.deleted.insert(span)
		e.ops += int(count)
		resp.Deleted += count
	}
}

// count counts the live keys of a span that State can count, with the request's own writes.
func (e *evaluator) count(state Counter, span ids.Span) (n int64, _ error) {
	for _, part := range e.undeleted(span) {
		stored, err := state.Count(part)
		if err != nil {
			return 0, err
		}
		n += stored
	}
	for _, w := range e.ownIn(span) {
		v, ok, err := e.env.State.Latest(w.Key, false)
		if err != nil {
			return 0, err
		}
		if ok && !v.Tombstone {
			n--
		}
		if !w.Version.Tombstone {
			n++
		}
	}
	return n, nil
}

// historicOp serves a Range at an explicit revision through Env.Historic.
func (e *evaluator) historicOp(r *pb.RangeRequest) (*pb.RangeResponse, error) {
	got, err := e.env.Historic(r)
	if err != nil {
		return nil, err
	}
	size := 0
	for _, kv := range got.Kvs {
		size += KVSize(kv)
	}
	header := &pb.ResponseHeader{Revision: int64(e.revision())}
	return &pb.RangeResponse{Header: header, Kvs: got.Kvs, More: got.More, Count: got.Count}, e.keep(size)
}

// rangeOp serves a Range within a txn. It sees the txn's own writes, unless it has an explicit revision.
func (e *evaluator) rangeOp(r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if r.Revision > 0 && e.env.Historic != nil {
		return e.historicOp(r)
	}
	q := PlanRange(r)
	if e.env.Defer != nil && (len(r.RangeEnd) > 0 || r.Revision > 0 || !q.WithValue) {
		resp := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: int64(e.revision())}}
		e.env.Defer(r, resp)
		return resp, nil
	}
	late := r.Revision <= 0 && e.env.Fresh && len(e.writes) > 0 && IsPending(e.env.Self) &&
		q.Filtered() && q.maxNamed() > int64(e.env.Current)
	if late {
		q.deferFilter(len(e.writes))
	}
	part, err := e.read(r, &q)
	if err != nil {
		return nil, err
	}
	var resp *pb.RangeResponse
	if late {
		l := deferredRange{req: r, part: part}
		l.resp = l.assemble(e.env)
		e.late = append(e.late, l)
		resp = l.resp
	} else {
		resp = Assemble(r, []Part{part})
	}
	resp.Header.Revision = int64(e.revision())
	return resp, nil
}

func (e *evaluator) read(r *pb.RangeRequest, q *Query) (Part, error) {
	c := collector{q: q, env: e.env}
	if len(r.RangeEnd) == 0 && r.Revision <= 0 {
		key, v, live, err := e.now(r.Key, q.WithValue)
		if err != nil {
			return Part{}, err
		}
		if live {
			c.add(key, &v)
		}
		if err := e.keep(c.size); err != nil {
			return Part{}, err
		}
		return c.part()
	}
	span := ids.UserSpan(r.Key, r.RangeEnd)
	if span.Empty() {
		return Part{}, nil
	}
	if err := e.env.checkSpan(span); err != nil {
		return Part{}, err
	}
	at := ids.Revision(max(r.Revision, 0))
	if p, ok := e.env.State.(*Paged); ok {
		return e.readPaged(p, span, at, q)
	}
	if state, ok := e.env.State.(Counter); ok && q.CountOnly && at == 0 {
		n, err := e.count(state, span)
		return Part{Count: n}, err
	}
	// A State cannot be scanned in reverse order, so the last keys are selected from all.
	if q.Reverse {
		q.Limit, q.Top = 0, orderOf(r, q.Limit)
	}
	err := e.collect(&c, span, at)
	if rest := (ids.Span{Start: ids.Next(c.lastKey), End: span.End}); err == nil && c.full {
		err = e.scan(rest, at, Query{CountOnly: true}, func([]byte, *storage.Version) bool {
			c.count++
			return true
		})
	}
	if err != nil {
		return Part{}, err
	}
	return c.part()
}

// collect adds the keys of a span to c, until c is full.
func (e *evaluator) collect(c *collector, span ids.Span, at ids.Revision) error {
	var short error
	err := e.scan(span, at, *c.q, func(key []byte, v *storage.Version) bool {
		had := c.size
		more := c.addCopy(key, v)
		short = e.keep(c.size - had)
		return more && short == nil
	})
	return cmp.Or(err, short)
}

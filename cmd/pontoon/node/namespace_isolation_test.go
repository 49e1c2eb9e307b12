package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func tenantMethods() (served, denied []string) {
	for _, method := range guard.Methods() { // TestEveryMethodHasARule compares these with the server's service descriptors
		if namespace.RuleOf(method) == namespace.Denied {
			denied = append(denied, method)
		} else {
			served = append(served, method)
		}
	}
	return served, denied
}

// TestNamespaceMethods fails for a new method. Decide whether it needs a rule in package namespace.
func TestNamespaceMethods(t *testing.T) {
	served, denied := tenantMethods()
	golden.Check(t, "namespace-methods.txt", "served:\n"+strings.Join(served, "\n")+"\n\ndenied:\n"+strings.Join(denied, "\n")+"\n")
}

// TestNamespaceIsolation sends the same random requests of every method to two nodes. They differ in the tenant's prefix and in
// everything outside it. So if a request reads, counts or watches anything outside, or if a response or error contains the
// prefix, the results differ. In the end, the keys outside must be unchanged.
func TestNamespaceIsolation(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	served, denied := tenantMethods()
	prefixes := []string{"a\xff", "\xff\xff", "\x00", "a/", "\xfe\xff\xff", "a\x00"}
	for seed := range longtest.Seeds(longtest.Pick(1, 3)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(uint64(seed), 0))
			a := startSurrounded(t, rng, prefixes[seed%3], Default().ClientTransport, 3)
			b := startSurrounded(t, rng, prefixes[3+seed%3], TransportGRPCGo, 4)
			for _, method := range denied {
				if _, err := a.call(method, randomRequest(rng, method)); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
					t.Errorf("%s: %v, want it denied", method, err)
				}
			}
			frequent := []string{pb.KV_Put_FullMethodName, pb.KV_Range_FullMethodName, pb.KV_Txn_FullMethodName}
			methods, succeeded := slices.Concat(slices.Repeat(served, 12), slices.Repeat(frequent, 80)), 0
			for _, i := range rng.Perm(len(methods)) {
				req := randomRequest(rng, methods[i])
				respA, errA := a.call(methods[i], req)
				respB, errB := b.call(methods[i], req)
				if fmt.Sprint(errA) != fmt.Sprint(errB) || errA == nil && !proto.Equal(scrub(respA), scrub(respB)) {
					t.Fatalf("%s %v has the results\n%v, %v\n%v, %v", methods[i], req, respA, errA, respB, errB)
				}
				if errA == nil {
					succeeded++
				}
			}
			if succeeded < len(methods)/2 {
				t.Errorf("only %d of %d requests succeeded", succeeded, len(methods))
			}
		})
	}
}

// startSurrounded starts a node whose tenant has foreign keys on both sides, with a foreign lease. They are checked at the end.
func startSurrounded(t *testing.T, rng *rand.Rand, prefix, transport string, lease int64) *tenantRig {
	w := startTenancy(t, nil, func(c *Config) { c.InitialSplits, c.ClientTransport = [][]byte{[]byte(prefix + "a")}, transport })
	w.move(prefix)
	outside := func(key string) bool { return key == prefix || key != "" && !strings.HasPrefix(key, prefix) }
	keys, txn := []string{prefix, string(keynames.EndOf([]byte(prefix)))}, &pb.TxnRequest{}
	for range 40 {
		keys = append(keys, string(randomKey(rng)))
	}
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		if outside(key) {
			put := &pb.PutRequest{Key: []byte(key), Value: []byte("beside " + prefix), Lease: lease}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
	}
	checked(pb.NewLeaseClient(w).LeaseGrant(w.root, &pb.LeaseGrantRequest{ID: lease, TTL: 600}))
	checked(pb.NewLeaseClient(w).LeaseGrant(w.tenant, &pb.LeaseGrantRequest{ID: recipeLease, TTL: 600}))
	checked(w.kv.Txn(w.root, txn))
	foreign := func() (text string) {
		for _, kv := range checked(w.kv.Range(w.root, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})).Kvs {
			if outside(string(kv.Key)) {
				text += fmt.Sprintln(kv)
			}
		}
		return text
	}
	before := foreign()
	t.Cleanup(func() {
		if after := foreign(); after != before {
			t.Errorf("the keys outside %q were\n%sand are\n%s", prefix, before, after)
		}
	})
	return w
}

// recipeLease is the lease of all locks and campaigns, so that none waits. Random requests do not revoke it.
const recipeLease = 9

// messagesOf returns an empty request and response of a method.
func messagesOf(method string) (req, resp proto.Message) {
	recipe := protoreflect.FullName("pontoonpb." + strings.Replace(path.Base(method), "Observe", "Leader", 1))
	in, out := recipe+"Request", recipe+"Response" // the Lock and Election services have no descriptors
	if d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(method[1:], "/", "."))); err == nil {
		in, out = d.(protoreflect.MethodDescriptor).Input().FullName(), d.(protoreflect.MethodDescriptor).Output().FullName()
	}
	return checked(protoregistry.GlobalTypes.FindMessageByName(in)).New().Interface(),
		checked(protoregistry.GlobalTypes.FindMessageByName(out)).New().Interface()
}

func randomKey(rng *rand.Rand) (key []byte) {
	for len(key) == 0 && rng.IntN(40) > 0 || len(key) < 3 && rng.IntN(3) == 0 {
		key = append(key, "\x00\x00ab\xff"[rng.IntN(5)])
	}
	return key
}

// randomize sets most keys and nested messages, and a few options.
func randomize(rng *rand.Rand, m protoreflect.Message, depth int) {
	fields := m.Descriptor().Fields()
	for _, i := range rng.Perm(fields.Len()) {
		switch f := fields.Get(i); {
		case f.IsList() && f.Message() != nil:
			for range rng.IntN(max(1, 3-depth/3)) {
				randomize(rng, m.Mutable(f).List().AppendMutable().Message(), depth+1)
			}
		case f.IsList(), f.IsMap(), f.Name() == "serializable": // serializable reads depend on timing
		case f.Message() != nil:
			randomize(rng, m.Mutable(f).Message(), depth+1)
		case f.Kind() == protoreflect.BytesKind && (f.Name() == "key" || rng.IntN(3) > 0):
			m.Set(f, protoreflect.ValueOfBytes(randomKey(rng)))
		case f.Name() == "prev_kv", f.Name() == "keys" && f.Kind() == protoreflect.BoolKind:
			m.Set(f, protoreflect.ValueOfBool(true))
		case f.Name() != "ID" && rng.IntN(12) > 0:
		case f.Kind() == protoreflect.BoolKind:
			m.Set(f, protoreflect.ValueOfBool(true))
		case f.Kind() == protoreflect.EnumKind:
			m.Set(f, protoreflect.ValueOfEnum(protoreflect.EnumNumber(rng.IntN(f.Enum().Values().Len()))))
		case f.Kind() == protoreflect.Int64Kind:
			m.Set(f, protoreflect.ValueOfInt64(1+rng.Int64N(4)))
		}
	}
}

// randomRequest returns a request whose result is deterministic. That of Carry is the Txn to carry.
func randomRequest(rng *rand.Rand, method string) proto.Message {
	req, _ := messagesOf(method)
	switch method {
	case callspb.Calls_Carry_FullMethodName:
		req = &pb.TxnRequest{}
	case pb.Watch_Watch_FullMethodName:
		req = &pb.WatchCreateRequest{}
	}
	randomize(rng, req.ProtoReflect(), 0)
	switch r := req.(type) {
	case *pb.WatchCreateRequest:
		r.StartRevision = 1
		return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
	case *pb.CompactionRequest:
		r.Revision = min(r.Revision, 3) // the tenant's start, so that watches still get all events
	case *pb.LeaseGrantRequest:
		r.ID, r.TTL = 1+r.ID%2, 600 // lease IDs are cluster-wide
	case *pontoonpb.LockRequest:
		r.Lease = recipeLease
	case *pontoonpb.CampaignRequest:
		r.Lease = recipeLease
	case *pontoonpb.ProclaimRequest:
		r.Leader.Lease, r.Leader.Rev = recipeLease, 4*rng.Int64N(2) // the foreign keys have revision 4
	case *pontoonpb.ResignRequest:
		r.Leader.Lease, r.Leader.Rev = recipeLease, 4
	}
	return req
}

// call makes a call as the tenant. It merges the responses of a RangeStream or Watch, and takes the first of other streams.
func (w *tenantRig) call(method string, req proto.Message) (proto.Message, error) {
	ctx, cancel := context.WithCancel(w.tenant)
	defer cancel()
	s := checked(w.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method))
	switch path.Base(method) {
	case "Carry":
		return carryTxn(s, req)
	case "Observe": // it waits for a leader
		checked(w.call("/v3electionpb.Election/Campaign", &pontoonpb.CampaignRequest{Name: req.(*pontoonpb.LeaderRequest).Name, Lease: recipeLease}))
	}
	_ = s.SendMsg(req) // RecvMsg returns the error
	if method == pb.Watch_Watch_FullMethodName {
		return watchedHistory(s)
	}
	_ = s.CloseSend()
	_, resp := messagesOf(method)
	err := s.RecvMsg(resp)
	for err == nil && method == pb.KV_RangeStream_FullMethodName {
		chunk := &pb.RangeStreamResponse{}
		if err = s.RecvMsg(chunk); errors.Is(err, io.EOF) {
			return resp, nil
		}
		proto.Merge(resp, chunk)
	}
	return resp, err
}

func carryTxn(s grpc.ClientStream, req proto.Message) (proto.Message, error) {
	call := &callspb.Request{Id: 1, Method: pb.KV_Txn_FullMethodName, Message: checked(proto.Marshal(req))}
	answers, resp := &callspb.Answers{}, &pb.TxnResponse{}
	if err := errors.Join(s.RecvMsg(answers), s.SendMsg(&callspb.Requests{Requests: []*callspb.Request{call}}), s.RecvMsg(answers)); err != nil {
		return nil, err
	}
	if status := answers.Answers[0].Status; len(status) > 0 {
		return nil, errors.New(string(status))
	}
	return resp, proto.Unmarshal(answers.Answers[0].Message, resp)
}

// watchedHistory reads until a progress response shows that the watcher has caught up, or until it is rejected.
func watchedHistory(s grpc.ClientStream) (proto.Message, error) {
	go func() { // until the call ends
		progress := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		for clock.Sleep(s.Context(), 5*time.Millisecond) {
			_ = s.SendMsg(progress)
		}
	}()
	all := &pb.WatchResponse{}
	for all.WatchId != -1 {
		resp := &pb.WatchResponse{}
		if err := s.RecvMsg(resp); err != nil {
			return nil, err
		}
		proto.Merge(all, resp)
	}
	return all, nil
}

// scrub removes what differs between any two nodes.
func scrub(resp proto.Message) proto.Message {
	switch r := resp.(type) {
	case *pb.StatusResponse:
		return &pb.StatusResponse{Errors: r.Errors}
	case *pb.MemberListResponse:
		r.Members = nil
	case *pb.RangeStreamResponse:
		return scrub(r.RangeResponse)
	case *pb.LeaseTimeToLiveResponse:
		r.TTL = min(r.TTL, 1)
		slices.SortFunc(r.Keys, slices.Compare)
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(r.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	case *pontoonpb.KeysResponse: // sizes are estimates
		r.Bytes = 0
		for _, c := range r.Children {
			c.Bytes = 0
		}
	}
	if header := resp.ProtoReflect().Descriptor().Fields().ByName("header"); header != nil {
		resp.ProtoReflect().Clear(header)
	}
	return resp
}

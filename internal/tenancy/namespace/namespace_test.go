package namespace

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// fill sets every field of m, and one random field of each oneof. All bytes but values and separators are keys, and get the prefix.
func fill(m protoreflect.Message, rng *rand.Rand, prefix string, depth int) {
	fields := m.Descriptor().Fields()
	for _, i := range rng.Perm(fields.Len()) {
		f := fields.Get(i)
		if f.Message() != nil && depth > 6 {
			continue
		}
		v := m.NewField(f)
		if f.IsList() {
			v = v.List().NewElement()
		}
		switch n := 1 + rng.Int32N(100); v.Interface().(type) {
		case protoreflect.Message:
			fill(v.Message(), rng, prefix, depth+1)
		case []byte:
			if v = protoreflect.ValueOf([]byte(prefix + string(n))); f.Name() == "value" || f.Name() == "separator" {
				v = protoreflect.ValueOf([]byte("p/value"))
			}
		case string:
			v = protoreflect.ValueOf("text")
		case bool:
			v = protoreflect.ValueOf(n%2 == 0)
		case protoreflect.EnumNumber:
			v = protoreflect.ValueOf(protoreflect.EnumNumber(n))
		case uint32:
			v = protoreflect.ValueOf(uint32(n))
		case uint64:
			v = protoreflect.ValueOf(uint64(n))
		default:
			v = protoreflect.ValueOf(int64(n))
		}
		if f.IsList() {
			m.Mutable(f).List().Append(v)
		} else {
			m.Set(f, v)
		}
	}
}

// TestEveryField: translation changes all keys and nothing else, and leaves its input alone. It fails if a message gets a field
// that is not copied.
func TestEveryField(t *testing.T) {
	check := func(translate func(any) any, from, to string, messages ...proto.Message) {
		for _, m := range messages {
			for seed := range longtest.Seeds[uint64](30) {
				with := func(prefix string) proto.Message {
					filled := m.ProtoReflect().New()
					fill(filled, rand.New(rand.NewPCG(seed, 0)), prefix, 0)
					return filled.Interface()
				}
				in := with(from)
				if got := translate(in).(proto.Message); !proto.Equal(got, with(to)) || !proto.Equal(in, with(from)) {
					t.Fatalf("seed %d, %T:\ninput afterwards %v\ngot  %v\nwant %v", seed, m, in, got, with(to))
				}
			}
		}
	}
	p := Prefix("p/")
	check(p.Request, "", "p/", &pb.RangeRequest{}, &pb.PutRequest{}, &pb.DeleteRangeRequest{}, &pb.TxnRequest{}, &pontoonpb.KeysRequest{},
		&pb.LeaseGrantRequest{}, &pb.LeaseRevokeRequest{}, &pb.LeaseTimeToLiveRequest{}, &pb.LeaseLeasesRequest{})
	check(p.Response, "p/", "", &pb.RangeResponse{}, &pb.RangeStreamResponse{}, &pb.PutResponse{}, &pb.DeleteRangeResponse{},
		&pb.TxnResponse{}, &pb.WatchResponse{}, &pontoonpb.KeysResponse{}, &pb.LeaseGrantResponse{}, &pb.LeaseRevokeResponse{},
		&pb.LeaseKeepAliveResponse{}, &pb.LeaseTimeToLiveResponse{}, &pb.LeaseLeasesResponse{})
}

// TestSpans tries all short prefixes, spans and keys: a translated span contains exactly the translations of its keys.
func TestSpans(t *testing.T) {
	words := [][]byte{nil}
	for i := 0; len(words[i]) < 4; i++ {
		for _, c := range []byte("\x00\x01\xfe\xff") {
			words = append(words, append(bytes.Clone(words[i]), c))
		}
	}
	contains := func(key, end, k []byte) bool {
		if len(end) == 0 {
			return bytes.Equal(k, key)
		}
		return bytes.Compare(key, k) <= 0 && (string(end) == "\x00" || bytes.Compare(k, end) < 0)
	}
	short := words[:1+4+16]
	for _, prefix := range short[1:] {
		for _, key := range short[1:] {
			for _, end := range short {
				r := Prefix(prefix).rangeRequest(&pb.RangeRequest{Key: key, RangeEnd: end})
				for _, full := range words {
					k, inside := bytes.CutPrefix(full, prefix)
					if want := inside && contains(key, end, k); contains(r.Key, r.RangeEnd, full) != want {
						t.Fatalf("[%q, %q) in %q became %v: contains %q = %v", key, end, prefix, r, full, !want)
					}
				}
			}
		}
	}
}

func TestForeignKeysOfLease(t *testing.T) {
	resp := &pb.LeaseTimeToLiveResponse{Keys: bytes.Fields([]byte("a p/ p/k q/k"))}
	if keys := Prefix("p/").Response(resp).(*pb.LeaseTimeToLiveResponse).Keys; len(keys) != 1 || string(keys[0]) != "k" {
		t.Errorf("got %q, want only k", keys)
	}
}

func TestError(t *testing.T) {
	for text, want := range map[string]string{
		`range ["d\"e","e\xff\"k") is broken`: `range [(hidden),"\xff\"k") is broken`,
		`user "eve" has too many leases`:      `user "eve" has too many leases`,
		`range 3 ("d") is broken`:             `range 3 (hidden) is broken`,
		`truncated at "secr`:                  `truncated at (hidden)`,
	} {
		if got := status.Convert(Prefix("e").Error(status.Error(codes.Internal, text))); got.Message() != want || got.Code() != codes.Internal {
			t.Errorf("%s: got %v, want %s", text, got, want)
		}
	}
	if err := Prefix("e").Error(rpctypes.ErrGRPCCompacted); err != rpctypes.ErrGRPCCompacted {
		t.Errorf("etcd's error became %v", err)
	}
}

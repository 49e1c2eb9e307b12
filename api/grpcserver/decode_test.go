package grpcserver

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2/hpack"
)

func kvDecoder(t *testing.T) *headerDecoder {
	s := New(Config{})
	pb.RegisterKVServer(s, pb.UnimplementedKVServer{})
	return newHeaderDecoder(s, t.Context())
}

// blockEncoder returns a function that encodes the calls of one connection. It omits empty fields.
func blockEncoder() func(method, timeout, token string) []byte {
	var b bytes.Buffer
	enc := hpack.NewEncoder(&b)
	return func(method, timeout, token string) []byte {
		b.Reset()
		for _, f := range [][2]string{
			{":method", "POST"}, {":scheme", "http"}, {":path", "/etcdserverpb.KV/" + method}, {":authority", "x"},
			{"content-type", contentType}, {timeoutHeader, timeout}, {"token", token},
		} {
			if f[1] != "" {
				_ = enc.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
			}
		}
		return bytes.Clone(b.Bytes())
	}
}

// Behind a proxy, the calls of one connection belong to different users.
func TestHeadIsIndependentOfEarlierCalls(t *testing.T) {
	d, encode, rng := kvDecoder(t), blockEncoder(), rand.New(rand.NewPCG(longtest.FirstSeed(), 0))
	pick := func(values ...string) string { return values[rng.IntN(len(values))] }
	for i := range 2000 {
		method, timeout, token := pick("Put", "Range", "X"), pick("", "1S", "1x", fmt.Sprint(i, "m")), pick("", "alice", "bob")
		got, err := d.read(encode(method, timeout, token))
		if err != nil {
			t.Fatal(err)
		}
		want, _ := newHeaderDecoder(d.srv, d.ctx).read(blockEncoder()(method, timeout, token))
		if !reflect.DeepEqual(got, want) || len(d.timed) > timedMax {
			t.Fatalf("seed %d: %s with timeout %q and token %q: got %+v, want %+v", longtest.FirstSeed(), method, timeout, token, got, want)
		}
	}
}

func TestAllocationsForTimeout(t *testing.T) {
	d, encode := kvDecoder(t), blockEncoder()
	var blocks [][]byte
	for i := range 1000 {
		blocks = append(blocks, encode([]string{"Range", "Txn"}[i%2], fmt.Sprint(4_990_000+i, "u"), "alice"))
	}
	got := testing.AllocsPerRun(len(blocks)-1, func() {
		if h, err := d.read(blocks[0]); err != nil || h.method == nil {
			t.Fatal(h, err)
		}
		blocks = blocks[1:]
	})
	if got > 3 { // the timeout and the head; with the race detector, hpack also loses pooled buffers
		t.Errorf("%v allocations for the headers of a call", got)
	}
}

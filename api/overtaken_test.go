package api

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// dropBlocks makes the node drop the blocks of its unread lists.
func (n *served) dropBlocks() {
	n.t.Helper()
	synctest.Wait()
	memory := n.deps.Memory
	others := memory.Hold(budget.Lists, budget.Flow{}, memory.Most(budget.Lists))
	defer others.Done()
	if _, err := memory.Take(n.t.Context(), budget.Lists, budget.Flow{}, mib); err == nil {
		n.t.Fatal("lists are not short of memory")
	}
}

// compactAll makes all existing revisions unreadable.
func (n *served) compactAll() {
	n.t.Helper()
	n.put(n.t, "other", "v")
	if err := n.c.Compact(n.c.Current()); err != nil {
		n.t.Fatal(err)
	}
}

// TestOvertakenList: Go's client pauses a list, whose blocks are dropped. After a compaction, it gets etcd's error or a
// whole newer list, and its connection stays.
func TestOvertakenList(t *testing.T) {
	const keys = 40
	for name, c := range map[string]struct {
		compacts, namesRevision bool
		want                    error
	}{
		"no compaction":    {namesRevision: true},
		"current revision": {compacts: true},
		"named revision":   {compacts: true, namesRevision: true, want: rpctypes.ErrGRPCCompacted},
	} {
		t.Run(name, func(t *testing.T) {
			withConfig(t, Config{FirstReadBytes: 300}, 160*mib, func(n *served) {
				req := n.fill("a", keys, 50<<10)
				if c.namesRevision {
					req.Revision = int64(n.c.Current())
				}
				conn := n.dial()
				defer conn.Close()
				read := n.unread(n.t.Context(), conn, req)
				bystander := n.unread(n.t.Context(), conn, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Limit: 5})
				n.dropBlocks()
				if held := n.held(); held > mib {
					n.t.Errorf("%d bytes were not dropped", held)
				}
				if c.compacts {
					n.compactAll()
				}
				resp, err := read()
				switch {
				case c.compacts && grpcGo:
					if status.Code(err) != codes.Internal {
						n.t.Errorf("got %d keys and %v, want a decoding error", len(resp.Kvs), err)
					}
				case !errors.Is(err, c.want) || err == nil && len(resp.Kvs) != keys:
					n.t.Errorf("got %d keys and %v, want %v", len(resp.Kvs), err, c.want)
				}
				if resp, err := bystander(); err != nil || len(resp.Kvs) != 5 {
					n.t.Errorf("another call of the connection got %d keys and %v", len(resp.Kvs), err)
				}
			})
		})
	}
}

// TestOvertakenListEndsWithStatus: other clients get etcd's error in the trailers, and never a whole message before it,
// wherever they have paused.
func TestOvertakenListEndsWithStatus(t *testing.T) {
	grpcGo = false
	failed := 0
	for keys := 10; keys < 60; keys += 3 {
		withMemoryOnce(t, Config{FirstReadBytes: 300}, 160*mib, func(n *served) {
			req := n.fill("a", keys, 10<<10)
			conn, err := n.pipe.Dial(n.t.Context())
			if err != nil {
				n.t.Fatal(err)
			}
			defer conn.Close()
			framer := http2.NewFramer(conn, conn)
			framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
			ended := make(chan rawResponse, 1)
			go func() { ended <- readRawResponse(framer) }()
			_, _ = io.WriteString(conn, http2.ClientPreface)
			allow := func(bytes uint32) {
				if err := errors.Join(framer.WriteWindowUpdate(0, bytes), framer.WriteWindowUpdate(1, bytes)); err != nil {
					n.t.Fatal(err)
				}
			}
			writeRawRange(n.t, framer, req)
			synctest.Wait()
			allow(32 << 10) // so that one write can have both the start of a dropped block and the end of the message
			n.dropBlocks()
			n.compactAll()
			allow(10 * mib)
			time.Sleep(sendbuf.RelieveEvery)
			got, resp := <-ended, &pb.RangeResponse{}
			complete := len(got.data) >= 5 && len(got.data)-5 == int(binary.BigEndian.Uint32(got.data[1:]))
			switch {
			case !complete && got.status == "11" && got.message == rpctypes.ErrCompacted.Error():
				failed++
			case !complete || got.status != "0" || proto.Unmarshal(got.data[5:], resp) != nil || len(resp.Kvs) != keys:
				n.t.Errorf("%d keys: status %q %q, complete: %v, with %d keys", keys, got.status, got.message, complete, len(resp.Kvs))
			}
		})
	}
	if failed == 0 {
		t.Error("no list was overtaken")
	}
}

// rawResponse is what a client has received when its call ends.
type rawResponse struct {
	data            []byte
	status, message string
}

// readRawResponse reads the response to the only call of a connection.
func readRawResponse(framer *http2.Framer) (r rawResponse) {
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			return r
		}
		switch f := frame.(type) {
		case *http2.DataFrame:
			r.data = append(r.data, f.Data()...)
		case *http2.RSTStreamFrame:
			return r
		case *http2.MetaHeadersFrame:
			for _, field := range f.Fields {
				switch field.Name {
				case "grpc-status":
					r.status = field.Value
				case "grpc-message":
					r.message = field.Value
				}
			}
			if f.StreamEnded() {
				return r
			}
		}
	}
}

// writeRawRange sends a connection's settings and its first call.
func writeRawRange(t *testing.T, framer *http2.Framer, req *pb.RangeRequest) {
	t.Helper()
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", pb.KV_Range_FullMethodName}, {":authority", "node"},
		{"content-type", "application/grpc"}, {"te", "trailers"}, {"user-agent", "grpc-java-netty/1.60.0"},
	} {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	message, err := proto.MarshalOptions{}.MarshalAppend(binary.BigEndian.AppendUint32([]byte{0}, uint32(proto.Size(req))), req)
	err = errors.Join(err, framer.WriteSettings(), framer.WriteSettingsAck(),
		framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true}),
		framer.WriteData(1, true, message))
	if err != nil {
		t.Fatal(err)
	}
}

package grpcserver_test

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"testing"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
)

// BenchmarkSmallCalls measures the server's cost for a small unary call, with 100 in flight. The client only
// writes and counts frames.
func BenchmarkSmallCalls(b *testing.B) {
	for _, path := range []string{"quick", "handler"} {
		b.Run(path, func(b *testing.B) {
			cfg, resp := config(), &pb.RangeResponse{Count: 1}
			if path == "quick" {
				cfg.Quick = map[string]*grpcserver.Quick{rangePath: {
					New:   func() proto.Message { return &pb.RangeRequest{} },
					Begin: func(c grpcserver.Waiting, _ proto.Message) bool { c.Answer(resp, nil); return true },
				}}
			}
			nc, err := net.Dial("tcp", start(b, cfg))
			if err != nil {
				b.Fatal(err)
			}
			defer nc.Close()
			var out bytes.Buffer
			c := &rawClient{t: b, fr: http2.NewFramer(&out, bufio.NewReader(nc))}
			c.enc = hpack.NewEncoder(&c.head)
			_, _ = io.WriteString(&out, http2.ClientPreface)
			_ = c.fr.WriteSettings()
			_ = c.fr.WriteWindowUpdate(0, 1<<30)
			first, later := bytes.Clone(c.fields(rangePath)), c.fields(rangePath)
			request, id := message(&pb.RangeRequest{Key: make([]byte, 256)}), uint32(1)
			b.ReportAllocs()
			for done := 0; done < b.N; {
				for range 100 {
					_ = c.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: first, EndHeaders: true})
					_ = c.fr.WriteData(id, true, request)
					first, id = later, id+2
				}
				_, _ = out.WriteTo(nc) // the read fails, too
				for end := done + 100; done < end; {
					f, err := c.fr.ReadFrame()
					if err != nil {
						b.Fatal(err)
					}
					if h, ok := f.(*http2.HeadersFrame); ok && h.StreamEnded() {
						done++
					}
				}
			}
		})
	}
}

package proc

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// readerKind is what a misbehaving client asks for.
type readerKind string

const (
	grpcWatch   readerKind = "watch"
	grpcGet     readerKind = "get"
	grpcList    readerKind = "list"
	sortedList  readerKind = "sorted list" // the node cannot drop and reread it
	rangeStream readerKind = "RangeStream"
	jsonWatch   readerKind = "JSON watch"
	jsonList    readerKind = "JSON list"
	socketWatch readerKind = "WebSocket watch"
)

func (k readerKind) watches() bool  { return k == grpcWatch || k == jsonWatch || k == socketWatch }
func (k readerKind) overHTTP() bool { return k == jsonWatch || k == jsonList || k == socketWatch }

// readerGroup is some clients that behave alike. Each has a connection of its own.
type readerGroup struct {
	kind       readerKind
	clients    int
	valueBytes int
	slow       bool // they read at slowRate; otherwise they read nothing
	replay     bool // their gRPC watches start at the first revision
	active     bool // another stream of the same gRPC connection keeps reading
	prefix     string
	token      string
}

func (g readerGroup) String() string {
	return fmt.Sprintf("%d × %s of %s, values of %d bytes, slow %v, active %v", g.clients, g.kind, g.prefix, g.valueBytes, g.slow, g.active)
}

// slowRate is the bytes per second of a slow client. A large response takes it longer than a node waits for a stalled one.
const slowRate = 80 << 10

// slowConn reads at slowRate.
type slowConn struct{ net.Conn }

func (c slowConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), 8<<10)])
	time.Sleep(time.Duration(n) * time.Second / slowRate)
	return n, err
}

// readers runs misbehaving clients of a node until the test ends.
type readers struct {
	t       *testing.T
	ctx     context.Context
	address string
	wg      sync.WaitGroup
}

func newReaders(ctx context.Context, t *testing.T, n *Node) *readers {
	ctx, cancel := context.WithCancel(ctx)
	r := &readers{t: t, ctx: ctx, address: strings.TrimPrefix(n.Client, "http://")}
	t.Cleanup(func() {
		cancel()
		r.wg.Wait()
	})
	return r
}

func (r *readers) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *readers) dial(slow bool) (net.Conn, error) {
	conn, err := net.Dial("tcp", r.address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(r.ctx, func() { _ = conn.Close() })
	if slow {
		return slowConn{conn}, nil
	}
	return conn, nil
}

// start starts a group's clients. When it returns, their watches are established.
func (r *readers) start(g readerGroup) {
	for range g.clients {
		if g.kind.overHTTP() {
			r.startHTTP(g)
		} else {
			r.startGRPC(g)
		}
	}
}

// keepReading lets a slow client read. The node may refuse its request, but must not disconnect it.
func (r *readers) keepReading(g readerGroup, read func() (disconnected error)) {
	if !g.slow {
		return
	}
	r.wg.Go(func() {
		if err := read(); err != nil && r.ctx.Err() == nil {
			r.t.Errorf("a client of %v was disconnected: %v", g, err)
		}
	})
}

func (r *readers) startGRPC(g readerGroup) {
	// With a fixed window, gRPC takes nothing beyond it until the application reads.
	conn, err := grpc.NewClient("passthrough:///node", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithReadBufferSize(4<<10), grpc.WithWriteBufferSize(4<<10),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return r.dial(g.slow) }))
	r.check(err)
	r.t.Cleanup(func() { _ = conn.Close() })

	key, end := []byte(g.prefix), []byte(g.prefix+"\xff")
	method := pb.KV_Range_FullMethodName
	var request any = &pb.RangeRequest{Key: key, RangeEnd: end}
	var response any = &pb.RangeResponse{}
	switch g.kind {
	case grpcWatch:
		method = pb.Watch_Watch_FullMethodName
		create := &pb.WatchCreateRequest{Key: key, RangeEnd: end}
		if g.replay {
			create.StartRevision = 1
		}
		request = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
		response = &pb.WatchResponse{}
	case grpcGet:
		request = &pb.RangeRequest{Key: []byte(g.prefix + "0")}
	case sortedList:
		request = &pb.RangeRequest{Key: key, RangeEnd: end, SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_DESCEND}
	case rangeStream:
		method = pb.KV_RangeStream_FullMethodName
		response = &pb.RangeStreamResponse{}
	}
	ctx := r.ctx
	if g.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", g.token)
	}
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: g.kind.watches()}, method)
	r.check(err)
	r.check(s.SendMsg(request))
	if g.kind.watches() {
		r.check(s.RecvMsg(response))
	}
	if g.active {
		r.wg.Go(func() { keepActive(ctx, conn) })
	}
	r.keepReading(g, func() error {
		for {
			if err := s.RecvMsg(response); status.Code(err) == codes.Unavailable {
				return err
			} else if err != nil {
				return nil
			}
		}
	})
}

// keepActive makes a small request each second, so that the connection never stalls.
func keepActive(ctx context.Context, conn *grpc.ClientConn) {
	for clock.Sleep(ctx, time.Second) {
		_, _ = pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{}) // a refusal is activity too
	}
}

func (r *readers) startHTTP(g readerGroup) {
	var request any = map[string][]byte{"key": []byte(g.prefix), "range_end": []byte(g.prefix + "\xff")}
	path := "/v3/kv/range"
	if g.kind.watches() {
		request = map[string]any{"create_request": request}
		path = "/v3/watch"
	}
	body, err := json.Marshal(request)
	r.check(err)
	header := http.Header{}
	if g.token != "" {
		header.Set("Authorization", g.token)
	}
	if g.kind == socketWatch {
		r.startSocket(g, header, body)
		return
	}
	conn, err := r.dial(g.slow)
	r.check(err)
	post, err := http.NewRequest(http.MethodPost, "http://"+r.address+path, strings.NewReader(string(body)))
	r.check(err)
	post.Header = header
	r.check(post.Write(conn))
	input := bufio.NewReader(conn)
	if g.kind.watches() {
		_, err = input.Peek(1)
		r.check(err)
	}
	r.keepReading(g, func() error {
		resp, err := http.ReadResponse(input, post)
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
		}
		return err
	})
}

func (r *readers) startSocket(g readerGroup, header http.Header, request []byte) {
	dialer := websocket.Dialer{NetDial: func(string, string) (net.Conn, error) { return r.dial(g.slow) }}
	socket, _, err := dialer.Dial("ws://"+r.address+"/v3/watch", header)
	r.check(err)
	r.check(socket.WriteMessage(websocket.TextMessage, request))
	_, _, err = socket.ReadMessage()
	r.check(err)
	r.keepReading(g, func() error {
		for {
			if _, _, err := socket.ReadMessage(); err != nil {
				return err
			}
		}
	})
}

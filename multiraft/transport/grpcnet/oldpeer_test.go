package grpcnet

import (
	"context"
	"crypto/tls"
	"net"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// asOldPeer makes a node look like one of a release without plain frames. Relays that speak only gRPC stand
// before and behind it, terminate its TLS, and remove the offer of plain frames from all hellos.
//
//	others ─► relay ─► node ─► relay ─► others
func asOldPeer(t testing.TB, cfg Config) Config {
	inner, outgoing, nowhere := listenAnywhere(t), listenAnywhere(t), testport.Addr(t)
	resolve := cfg.Resolve
	in := startRelay(t, cfg.Listener, cfg.ServerTLS, &relay{
		target: func(ids.NodeID) string { return inner.Addr().String() },
	})
	out := startRelay(t, outgoing, nil, &relay{
		target: func(id ids.NodeID) string { addr, _ := resolve(id); return addr }, tls: cfg.ClientTLS,
	})
	cfg.ServerTLS, cfg.ClientTLS = nil, nil
	cfg.Listener = withRelays{inner, in, out}
	cfg.Resolve = func(id ids.NodeID) (string, bool) {
		addr, ok := resolve(id)
		if !ok {
			return "", false
		}
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return nowhere, true // the node has to see that the port is closed
		}
		_ = c.Close()
		return outgoing.Addr().String(), true
	}
	return cfg
}

func listenAnywhere(t testing.TB) net.Listener {
	l, err := net.Listen("tcp", testport.Addr(t))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// withRelays is a listener whose Close also stops the relays.
type withRelays struct {
	net.Listener
	in, out func()
}

func (l withRelays) Close() error {
	l.in()
	l.out()
	return l.Listener.Close()
}

// relay forwards streams between nodes.
type relay struct {
	pontoonpb.UnimplementedPeerServer
	target func(ids.NodeID) string
	tls    *tls.Config // for the target
}

func credentialsOf(c *tls.Config) credentials.TransportCredentials {
	if c == nil {
		return insecure.NewCredentials()
	}
	return credentials.NewTLS(c)
}

func startRelay(t testing.TB, l net.Listener, c *tls.Config, r *relay) (stop func()) {
	s := grpc.NewServer(grpc.Creds(credentialsOf(c)), grpc.MaxRecvMsgSize(frameRecvMax))
	pontoonpb.RegisterPeerServer(s, r)
	go func() { _ = s.Serve(l) }()
	stop = func() {
		s.Stop()
		_ = l.Close() // Serve may not have begun
	}
	t.Cleanup(stop)
	return stop
}

func (r *relay) Connect(from pontoonpb.Peer_ConnectServer) error {
	first, err := from.Recv()
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient("passthrough:///"+r.target(ids.NodeID(first.GetHello().GetToNodeId())),
		grpc.WithTransportCredentials(credentialsOf(r.tls)), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(frameRecvMax)))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(from.Context())
	defer cancel()
	to, err := pontoonpb.NewPeerClient(conn).Connect(ctx)
	if err != nil {
		return err
	}
	go func() {
		for f := first; f != nil && to.Send(withoutOffer(f)) == nil; {
			f, _ = from.Recv()
		}
		_ = to.CloseSend()
	}()
	for {
		f, err := to.Recv()
		if err == nil {
			err = from.Send(withoutOffer(f))
		}
		if err != nil {
			return err
		}
	}
}

func withoutOffer(f *pontoonpb.Frame) *pontoonpb.Frame {
	if f.Hello != nil {
		f.Hello.PlainFrames = false
	}
	return f
}

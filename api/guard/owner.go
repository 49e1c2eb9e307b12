package guard

import (
	"context"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// Whatever can open the node's own socket in its data directory could also read the data there. So calls over
// this socket need no user. They are the way back for an operator without a password.

// ownerConn is the server's end of a connection over that socket.
type ownerConn struct{ net.Conn }

// ownerInfo marks the calls that come over it.
type ownerInfo struct{ credentials.CommonAuthInfo }

// AuthType implements credentials.AuthInfo.
func (ownerInfo) AuthType() string { return "owner" }

// OwnerListener marks the connections of a listener as those of the node's owner. Only the owner may be able
// to reach it.
func OwnerListener(l net.Listener) net.Listener { return ownerListener{l} }

type ownerListener struct{ net.Listener }

func (l ownerListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return ownerConn{c}, nil
}

// FromOwner reports whether a call came over the node's own socket.
func FromOwner(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	_, ok = p.AuthInfo.(ownerInfo)
	return ok
}

package console

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"net"
	"net/http"

	"github.com/pontoon-kv/pontoon/audit"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Private lets only browsers through that were opened with a random key. Other users of a machine can reach
// its loopback addresses, too, and requests through this program have its user and certificate.
type Private struct {
	key, cookie string // the cookie has a value of its own: the key may stay in the browser's history
	name        string // of the cookie; browsers do not keep ports apart
	host        string
	next        http.Handler
}

// NewPrivate guards a handler that is served at a loopback address.
func NewPrivate(addr net.Addr, next http.Handler) *Private {
	_, port, _ := net.SplitHostPort(addr.String())
	return &Private{
		key: rand.Text(), cookie: rand.Text(), name: "pontoon-console-" + port, host: addr.String(),
		next: http.NewCrossOriginProtection().Handler(next),
	}
}

// URL is the address to open, with the key.
func (p *Private) URL() string { return "http://" + p.host + Path + "?key=" + p.key }

// ServeHTTP implements http.Handler.
func (p *Private) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Host != p.host { // a page of another site may have its name point here
		http.Error(w, fmt.Sprintf("invalid Host %q: expected %s", r.Host, p.host), http.StatusMisdirectedRequest)
		return
	}
	if same(r.URL.Query().Get("key"), p.key) && r.Method == http.MethodGet {
		http.SetCookie(w, &http.Cookie{
			Name: p.name, Value: p.cookie, Path: "/", HttpOnly: true, SameSite: http.SameSiteStrictMode,
		})
		setHeaders(w.Header())
		w.Header().Set("Cache-Control", "no-store")
		http.Redirect(w, r, Path, http.StatusSeeOther)
		return
	}
	if c, err := r.Cookie(p.name); err != nil || !same(c.Value, p.cookie) {
		setHeaders(w.Header())
		http.Error(w, "access denied: open the URL that pontoon console printed, including its key", http.StatusForbidden)
		return
	}
	p.next.ServeHTTP(w, r)
}

func same(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }

// ReadOnly is a connection to a cluster that changes nothing: other calls are refused here.
func ReadOnly(conn grpc.ClientConnInterface) grpc.ClientConnInterface { return readOnly{conn} }

type readOnly struct{ grpc.ClientConnInterface }

// Invoke implements grpc.ClientConnInterface.
func (c readOnly) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if !audit.OnlyReads(method, args) {
		return refused(method)
	}
	return c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
}

// NewStream implements grpc.ClientConnInterface. Of the streams, a console needs only watches.
func (c readOnly) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if method != pb.Watch_Watch_FullMethodName {
		return nil, refused(method)
	}
	return c.ClientConnInterface.NewStream(ctx, desc, method, opts...)
}

func refused(method string) error {
	return status.Errorf(codes.PermissionDenied,
		"%s denied: this console was started with --read-only", method)
}

package gateway

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/gorilla/websocket"
	"github.com/pontoon-kv/pontoon/api/sniff"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
)

// anyOrigin in ServerConfig.Origins allows the pages of every site.
const anyOrigin = "*"

// tlsKey has, in the context of a connection, its *tlsserve.Conn. TLS ends below Go's HTTP server, so that
// server knows nothing of it.
type tlsKey struct{}

func markTLS(ctx context.Context, c net.Conn) context.Context {
	if outer, ok := c.(*sniff.Conn); ok {
		c = outer.Conn
	}
	if c, ok := c.(*tlsserve.Conn); ok {
		return context.WithValue(ctx, tlsKey{}, c)
	}
	return ctx
}

// WithTLS marks the context of a request that has come over TLS, through another server than Go's.
func WithTLS(ctx context.Context) context.Context { return context.WithValue(ctx, tlsKey{}, true) }

// TLSConn returns the TLS connection below Go's HTTP server over which a request has come, or nil.
func TLSConn(ctx context.Context) *tlsserve.Conn {
	c, _ := ctx.Value(tlsKey{}).(*tlsserve.Conn)
	return c
}

// knownHost reports whether a request names one of hosts. Otherwise a page could let its own
// host name point to this node, and would count as a page of the node. With TLS the certificate prevents
// that.
func knownHost(r *http.Request, hosts []string) bool {
	if len(hosts) == 0 || slices.Contains(hosts, "*") || r.Context().Value(tlsKey{}) != nil {
		return true
	}
	host := r.Host
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	return slices.ContainsFunc(hosts, func(h string) bool { return strings.EqualFold(h, host) })
}

// GuardOrigins prevents pages of other web sites from changing anything here, for example pages that are open in an
// operator's browser. Sites in origins may do everything, and it sends them the headers that
// browsers ask for (CORS). Programs other than browsers do not send the headers that it checks, so they
// are not affected.
func GuardOrigins(h http.Handler, origins, hosts []string) (http.Handler, error) {
	protection := http.NewCrossOriginProtection()
	for _, o := range origins {
		if o == anyOrigin {
			continue
		}
		if err := protection.AddTrustedOrigin(o); err != nil {
			return nil, fmt.Errorf("invalid origin %q: %w", o, err)
		}
	}
	all := slices.Contains(origins, anyOrigin)
	guarded := protection.Handler(h)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !knownHost(r, hosts) {
			http.Error(w, fmt.Sprintf("host %q is not in --host-whitelist", r.Host), http.StatusMisdirectedRequest)
			return
		}
		origin := r.Header.Get("Origin")
		allowed := origin != "" && (all || slices.Contains(origins, origin))
		if allowed {
			w.Header().Set("Access-Control-Allow-Origin", origin)
			w.Header().Set("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE")
			w.Header().Set("Access-Control-Allow-Headers", "accept, content-type, authorization")
			w.Header().Add("Vary", "Origin")
		}
		switch {
		case r.Method == http.MethodOptions: // the headers are the answer
		case allowed:
			h.ServeHTTP(w, r)
		default:
			if err := checkSocket(protection, r); err != nil {
				http.Error(w, err.Error(), http.StatusForbidden)
				return
			}
			guarded.ServeHTTP(w, r)
		}
	}), nil
}

// checkSocket returns an error if a page of another web site opens a WebSocket. To the protection this looks
// like a request that only reads, but it can call every method.
func checkSocket(protection *http.CrossOriginProtection, r *http.Request) error {
	if !websocket.IsWebSocketUpgrade(r) {
		return nil
	}
	call := r.WithContext(r.Context()) // a copy
	call.Method = http.MethodPost
	return protection.Check(call)
}

// ParseOrigin returns a web site's origin as browsers write it: without a slash at the end, and in lower
// case.
func ParseOrigin(s string) (string, error) {
	if s == anyOrigin {
		return s, nil
	}
	u, err := url.Parse(strings.ToLower(strings.TrimSuffix(s, "/")))
	if err != nil || u.Scheme == "" || u.Host == "" || u.Path != "" || u.RawQuery != "" || u.User != nil {
		return "", fmt.Errorf("invalid origin %q: expected https://host:port, or * for all", s)
	}
	if u.Scheme == "http" && u.Port() == "80" || u.Scheme == "https" && u.Port() == "443" {
		u.Host = strings.TrimSuffix(u.Host, ":"+u.Port()) // browsers leave it out
	}
	return u.String(), nil
}

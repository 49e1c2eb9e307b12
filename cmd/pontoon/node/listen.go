package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/nodetls"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/storage"
	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// Listener is a plain listener that also knows the URL for which it was opened.
type Listener struct {
	net.Listener
	URL url.URL
	// Both is set if the address serves connections both with and without TLS.
	Both bool
}

// Secure reports whether the URL asks for TLS.
func (l *Listener) Secure() bool { return listener.Secure(l.URL) }

// Listen opens a listener for each URL. Errors name the flag. If one listener fails, those already open are
// closed.
func Listen(flag string, urls []url.URL, opts GRPC) (out []net.Listener, err error) {
	defer func() {
		if err != nil {
			CloseListeners(out)
			out = nil
		}
	}()
	lc := net.ListenConfig{Control: opts.control}
	for _, u := range urls {
		same := func(l net.Listener) bool { return listener.Address(l.(*Listener).URL) == listener.Address(u) }
		if i := slices.IndexFunc(out, same); i >= 0 && !strings.HasSuffix(u.Host, ":0") {
			same := out[i].(*Listener)
			same.Both = same.Both || same.URL.Scheme != u.Scheme
			continue
		}
		network, addr := "tcp", u.Host
		if file, ok := strings.CutPrefix(listener.Address(u), listener.SocketPrefix); ok {
			network, addr = "unix", file
			removeStale(file)
		}
		l, err := lc.Listen(context.Background(), network, addr)
		if err != nil {
			return out, listenError(flag, u, err)
		}
		out = append(out, &Listener{Listener: l, URL: u})
	}
	return out, nil
}

// OpenListeners opens the listeners that the configuration lacks. After an error, some of them may be open.
func (c *Config) OpenListeners() error {
	if err := c.openPeerListeners(); err != nil {
		return err
	}
	return c.openClientListeners()
}

func (c *Config) openPeerListeners() error {
	return c.listenOnce(&c.PeerListeners, "listen-peer-urls", c.ListenPeerURLs)
}

func (c *Config) openClientListeners() error {
	if err := c.listenOnce(&c.ClientListeners, "listen-client-urls", c.ListenClientURLs); err != nil {
		return err
	}
	if err := c.listenOnce(&c.HTTPListeners, "listen-client-http-urls", c.ListenHTTPURLs); err != nil {
		return err
	}
	return c.listenOnce(&c.MetricsListeners, "listen-metrics-urls", c.ListenMetricsURLs)
}

func (c *Config) listenOnce(listeners *[]net.Listener, flag string, urls []url.URL) (err error) {
	if len(*listeners) == 0 {
		*listeners, err = Listen(flag, urls, c.GRPC)
	}
	return err
}

// removeStale removes the socket file of a dead process, which would keep the address in use forever.
func removeStale(file string) {
	if info, err := os.Lstat(file); err != nil || info.Mode()&os.ModeSocket == 0 {
		return
	}
	c, err := net.Dial("unix", file)
	if err == nil {
		_ = c.Close()
	}
	if errors.Is(err, syscall.ECONNREFUSED) { // otherwise a process is listening, but may be busy
		_ = os.Remove(file)
	}
}

// control sets the socket options of etcd's --socket-reuse-* flags.
func (g GRPC) control(_, _ string, conn syscall.RawConn) error {
	if !g.ReusePort {
		return nil // SO_REUSEADDR is Go's default
	}
	var serr error
	err := conn.Control(func(fd uintptr) { serr = listener.ReusePort(fd) })
	return errors.Join(err, serr)
}

func listenError(flag string, u url.URL, err error) error {
	e := invalid(flag, "failed to listen on %s: %v", u.String(), err)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		e.Problem = fmt.Sprintf("%s is in use", u.Host+u.Path)
		return e.Fix("stop the process that uses it (another pontoon or etcd?) or choose another port")
	case errors.Is(err, syscall.EACCES):
		return e.Fix("choose a port above 1023, or run with permission to bind it")
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return e.Fix("use an address of this machine, or 0.0.0.0")
	}
	return e.Fix("choose an address this machine can listen on")
}

// CloseListeners closes listeners that were not passed to a node.
func CloseListeners(ls []net.Listener) {
	for _, l := range ls {
		_ = l.Close()
	}
}

// clientSideURLs returns the listen URLs that use Config.ClientTLS.
func (c *Config) clientSideURLs() []url.URL {
	return slices.Concat(c.ListenClientURLs, c.ListenHTTPURLs, c.ListenMetricsURLs)
}

// PrepareTLS creates the certificates for --auto-tls and --peer-auto-tls in the data directory. It also
// checks that the configured certificates can be used. Without this check, an error would appear only when
// the node is part of its cluster and begins to serve clients.
func (c *Config) PrepareTLS(logger *zap.Logger) error {
	for _, t := range []struct {
		flag string
		auto bool
		info *tlsinfo.TLSInfo
		urls []url.URL
	}{
		{"auto-tls", c.ClientAutoTLS, &c.ClientTLS, c.clientSideURLs()},
		{"peer-auto-tls", c.PeerAutoTLS, &c.PeerTLS, c.ListenPeerURLs},
	} {
		t.info.Logger = logger
		if t.info.CertFile != "" {
			if !slices.ContainsFunc(t.urls, listener.Secure) {
				continue
			}
			prefix := strings.TrimSuffix(t.flag, "auto-tls")
			if err := nodetls.CheckFiles(prefix, t.info); err != nil {
				return err
			}
			if _, err := tlsserve.ServerConfig(*t.info); err != nil {
				return invalid(prefix+"cert-file", "failed to set up TLS: %v", err).
					Fix("check that the files are readable and match each other")
			}
			continue
		}
		if !t.auto {
			continue
		}
		var hosts []string
		for _, u := range t.urls {
			if strings.HasPrefix(listener.Address(u), listener.SocketPrefix) {
				u.Host = "localhost:0" // clients of a socket file expect this name
			}
			hosts = append(hosts, u.Host)
		}
		made, err := tlsinfo.SelfCert(logger, c.TLSDir()+"/"+t.flag, hosts, c.SelfSignedYears)
		if err != nil {
			return invalid(t.flag, "failed to generate a certificate: %v", err).Fix("provide certificate files instead")
		}
		t.info.CertFile, t.info.KeyFile = made.CertFile, made.KeyFile
		t.info.ClientCertFile, t.info.ClientKeyFile = made.ClientCertFile, made.ClientKeyFile
	}
	return nil
}

// OwnerSocketName is the name of a socket in the data directory. Calls over it need no user and no password.
const OwnerSocketName = "owner.sock"

// The values of Config.OwnerSocket. Tools that copy a data directory, such as `kubeadm upgrade`, fail on a socket.
// So OwnerSocketAuto creates it only once auth is enabled, or while the node waits for quorum, unless the directory
// has always had one.
const (
	OwnerSocketAlways = "always"
	OwnerSocketAuto   = "auto"
	OwnerSocketNever  = "never"
)

// ownerAutoName is a node-local value. It exists if the directory was created with OwnerSocketAuto.
const ownerAutoName = "owner-socket-auto"

func chooseOwnerSocket(c *Config, data *storage.Engine) error {
	if c.OwnerSocket != OwnerSocketAuto {
		return nil
	}
	return data.SetNodeValue(ownerAutoName, []byte{1})
}

// serveOwner serves the owner socket (OwnerSocketName), now or once it is needed.
func (f *frontend) serveOwner() {
	n := f.n
	if n.cfg.FS != nil {
		return // the directory exists only in memory
	}
	path := filepath.Join(n.cfg.DataDir, OwnerSocketName)
	_ = os.Remove(path) // left by a killed process; this one has locked the directory
	_, auto, _ := n.data.GetNodeValue(ownerAutoName)
	switch {
	case n.cfg.OwnerSocket == OwnerSocketNever:
	case n.cfg.OwnerSocket == OwnerSocketAuto && auto:
		n.spawn(func(ctx context.Context) { // this returns before the frontend closes
			if !f.serveOwnerUntilReady(ctx, path) {
				return
			}
			users, err := n.users.Copy(), error(nil)
			for err == nil && !users.Enabled() {
				users, err = n.users.Await(ctx, users.Version()+1)
			}
			if err == nil {
				f.listenOwner(path)
			}
		})
	default:
		f.listenOwner(path)
	}
}

// serveOwnerUntilReady offers the socket while the node finds no quorum, so that the owner can run a recovery. Its
// connections outlive it. It returns false if ctx ends first.
func (f *frontend) serveOwnerUntilReady(ctx context.Context, path string) bool {
	overdue := time.NewTimer(quorumTimeouts * f.n.cfg.ElectionTimeout)
	defer overdue.Stop()
	for {
		select {
		case <-overdue.C:
			if l := f.listenOwner(path); l != nil {
				defer l.Close()
			}
		case <-f.n.ready:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// listenOwner only logs an error and returns nil, because everything else works without the socket.
func (f *frontend) listenOwner(path string) net.Listener {
	l, err := net.Listen("unix", path)
	if err == nil {
		if err = os.Chmod(path, 0o600); err != nil {
			_ = l.Close()
		}
	}
	if err != nil {
		f.n.log.Info("failed to create the admin socket for the owner of the data directory", zap.Error(err))
		return nil
	}
	f.serve(l, f.server.ServeOwner)
	return l
}

// Package embed stands in for the part of etcd's package that Kubernetes' storage tests use. Instead of an embedded etcd,
// it starts the program in $STORE_PROGRAM, with the additional flags in $STORE_FLAGS.
package embed

import (
	"context"
	"errors"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// Config has the fields of etcd's that the tests set.
type Config struct {
	Dir                         string
	WatchProgressNotifyInterval time.Duration

	// These are ignored. Package proc chooses the addresses, and the server keeps its defaults.
	Name, InitialCluster                  string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ClientTLSInfo                         transport.TLSInfo
	UnsafeNoFsync                         bool
	QuotaBackendBytes                     int64
	ZapLoggerBuilder                      *zap.Logger
}

// NewConfig returns the defaults.
func NewConfig() *Config { return &Config{} }

// InitialClusterFromName returns a value for the ignored field InitialCluster.
func (*Config) InitialClusterFromName(string) string { return "" }

// NewZapLoggerBuilder returns a value for the ignored field ZapLoggerBuilder.
func NewZapLoggerBuilder(log *zap.Logger) *zap.Logger { return log }

// Etcd is a running server.
type Etcd struct {
	Server *Server
	closed chan error
}

// StartEtcd starts a server, and waits until it is ready.
func StartEtcd(cfg *Config) (*Etcd, error) {
	flags := strings.Fields(os.Getenv("STORE_FLAGS"))
	if cfg.WatchProgressNotifyInterval > 0 {
		flags = append(flags, "--watch-progress-notify-interval", cfg.WatchProgressNotifyInterval.String())
	}
	cluster, err := proc.NewCluster(os.Getenv("STORE_PROGRAM"), cfg.Dir, 1, flags...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := cluster.Start(ctx); err != nil {
		return nil, errors.Join(err, cluster.Nodes[0].Kill())
	}
	return &Etcd{Server: &Server{cluster}, closed: make(chan error)}, nil
}

// Close stops the server.
func (e *Etcd) Close() {
	e.Server.Stop()
	close(e.closed)
}

// Err delivers nothing. A server that fails also fails the test's requests.
func (e *Etcd) Err() <-chan error { return e.closed }

// Server is etcd's server, and also its cluster.
type Server struct{ cluster *proc.Cluster }

// ReadyNotify returns a closed channel, because StartEtcd has waited.
func (*Server) ReadyNotify() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

// Stop kills the server. Its data is not needed again.
func (s *Server) Stop() { _ = s.cluster.Nodes[0].Kill() }

// Cluster returns the server itself.
func (s *Server) Cluster() *Server { return s }

// ClientURLs returns the server's address.
func (s *Server) ClientURLs() []string { return s.cluster.Endpoints() }

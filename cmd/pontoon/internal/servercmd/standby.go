package servercmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/probes"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"go.uber.org/zap"
)

// standByText tells operators what became of a node.
const standByText = "this node was removed from the cluster: stop it, or restart it to join as a new node"

// exitRemoved appears in a pod's status, where it tells a decommissioned node from one that has failed.
const exitRemoved = 4

// retire ends a node that was removed, but would join again at its next start. The process exits only if
// --removed-file prevents that.
func (o *serverOptions) retire(ctx context.Context, lg *zap.Logger) error {
	if o.removedFile != "" {
		err := os.WriteFile(o.removedFile, nil, 0o600)
		if err == nil {
			return &cli.ExitError{Code: exitRemoved, Err: errors.New("this node was removed from the cluster")}
		}
		lg.Error("failed to create --removed-file: choose a writable directory", zap.Error(err))
	}
	return standBy(ctx, &o.cfg, lg)
}

// standBy keeps the process of a removed node until a signal ends it. It is for nodes that would join again
// at their next start. Kubernetes starts a container again when its process ends, and the node would return
// while an operator is about to remove its pod. Only the metrics URLs are served, so clients go to other
// nodes.
func standBy(ctx context.Context, cfg *node.Config, lg *zap.Logger) error {
	lg.Warn(standByText)
	tellSystemd(lg, "STATUS="+standByText)
	ls, err := node.Listen("listen-metrics-urls", cfg.ListenMetricsURLs, cfg.GRPC)
	if err != nil {
		return err
	}
	defer node.CloseListeners(ls)
	stop, err := serveProbes(cfg, ls, standByText, 0)
	if err != nil {
		return err
	}
	defer stop()
	<-ctx.Done()
	return nil
}

// serveProbes answers probes on listeners that no node serves, from after a delay until stop is called.
func serveProbes(cfg *node.Config, ls []net.Listener, status string, after time.Duration) (stop func(), err error) {
	var ports []probes.Port
	for _, l := range ls {
		l := l.(*node.Listener)
		p := probes.Port{Listener: l.Listener.(probes.Listener), Plain: l.Both || !l.Secure()}
		if secure := cfg.ClientTLS; (l.Both || l.Secure()) && !secure.Empty() {
			if p.TLS, err = tlsserve.ServerConfig(secure); err != nil {
				return nil, fmt.Errorf("client TLS: %w", err)
			}
		}
		ports = append(ports, p)
	}
	return probes.Serve(ports, status, after), nil
}

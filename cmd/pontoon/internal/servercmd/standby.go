package servercmd

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"go.uber.org/zap"
)

// standByText tells operators what became of a node.
const standByText = "this node was removed from the cluster: stop it, " +
	"or restart it to have it join as a new node"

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
	s := &http.Server{Handler: http.HandlerFunc(probeStandBy), ReadHeaderTimeout: 10 * time.Second}
	if secure := cfg.ClientTLS; !secure.Empty() {
		if s.TLSConfig, err = secure.ServerConfig(); err != nil {
			node.CloseListeners(ls)
			return err
		}
	}
	var wg sync.WaitGroup
	for _, l := range ls {
		if l.(*node.Listener).Secure() && s.TLSConfig != nil {
			l = tls.NewListener(l, s.TLSConfig)
		}
		wg.Go(func() {
			if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				lg.Warn("probes are not answered any more", zap.Error(err))
			}
		})
	}
	<-ctx.Done()
	err = s.Close()
	wg.Wait()
	return err
}

// probeStandBy answers probes: the process works, and clients should use other nodes.
func probeStandBy(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/livez" {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_, _ = io.WriteString(w, standByText+"\n")
}

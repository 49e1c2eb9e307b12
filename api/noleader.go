package api

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// noLeaderPeriods is how many election timeouts a node may know no leader before it ends the streams of
// clients that require one. The client then continues at another node. etcd uses the same number.
const noLeaderPeriods = 3

// wantsLeader reports whether a client requires a leader.
func wantsLeader(ctx context.Context) bool {
	v := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)
	return len(v) > 0 && v[0] == rpctypes.MetadataHasLeader
}

// leaderGuard tracks the streams whose clients require a leader. While there are any, it checks once in an
// election timeout.
type leaderGuard struct {
	svc      *Services
	mu       sync.Mutex
	streams  map[*guardedStream]struct{} // guarded by mu
	watching bool                        // guarded by mu
}

// guardedStream is a stream whose context ends with ErrGRPCNoLeader as its cause.
type guardedStream struct {
	grpc.ServerStream
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// Context replaces the stream's own context.
func (s *guardedStream) Context() context.Context { return s.ctx }

// guard runs a stream's handler. If there is no leader for too long, it ends the stream's context.
func (g *leaderGuard) guard(ss grpc.ServerStream, handle func(grpc.ServerStream) error) error {
	ctx, cancel := context.WithCancelCause(ss.Context())
	s := &guardedStream{ServerStream: ss, ctx: ctx, cancel: cancel}
	defer cancel(nil)
	g.add(s)
	defer g.remove(s)
	err := handle(s)
	if errors.Is(context.Cause(ctx), rpctypes.ErrGRPCNoLeader) {
		return rpctypes.ErrGRPCNoLeader
	}
	return err
}

func (g *leaderGuard) add(s *guardedStream) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.streams == nil {
		g.streams = make(map[*guardedStream]struct{})
	}
	g.streams[s] = struct{}{}
	if !g.watching {
		g.watching = g.svc.streams.Run(g.watch)
	}
}

func (g *leaderGuard) remove(s *guardedStream) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.streams, s)
}

func (g *leaderGuard) watch(ctx context.Context) {
	tick := time.NewTicker(g.svc.cfg.ElectionTimeout)
	defer tick.Stop()
	for without := 0; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		without++
		if g.svc.cluster.Raft().Leader != 0 {
			without = 0
		}
		if !g.look(without >= noLeaderPeriods) {
			return
		}
	}
}

// look ends all streams if lost is set. It returns false if no streams are left to guard.
func (g *leaderGuard) look(lost bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if lost {
		for s := range g.streams {
			s.cancel(rpctypes.ErrGRPCNoLeader)
		}
	}
	g.watching = len(g.streams) > 0
	return g.watching
}

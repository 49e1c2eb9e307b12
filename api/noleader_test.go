package api

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// moodyCluster has no leader at times.
type moodyCluster struct {
	Cluster
	leader atomic.Uint64
}

func (c *moodyCluster) Raft() RaftStatus { return RaftStatus{Leader: ids.NodeID(c.leader.Load())} }

func (c *moodyCluster) Learner() bool { return false }

// idleStream is a stream without messages.
type idleStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *idleStream) Context() context.Context { return s.ctx }

// Streams whose clients require a leader end after three election timeouts without one. Other streams
// continue.
func TestStreamsWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &moodyCluster{}
		c.leader.Store(1)
		svc := &Services{cluster: c, audit: newAuditLog(t), cfg: Config{ElectionTimeout: time.Second}}
		svc.streams = tasks.New(streamsMax)
		svc.guard = guard.New(guard.Config{Store: guardtest.New(t).Node()})
		defer svc.guard.Close()
		in := newInterceptor(svc, zap.NewNop(), newCallMetrics(nil, false))
		serve := func(md ...string) (ended chan error, cancel context.CancelFunc) {
			ctx, cancel := context.WithCancel(metadata.NewIncomingContext(t.Context(), metadata.Pairs(md...)))
			ended = make(chan error, 1)
			go func() {
				info := &grpc.StreamServerInfo{FullMethod: pb.Watch_Watch_FullMethodName}
				ended <- in.stream(nil, &idleStream{ctx: ctx}, info,
					func(_ any, ss grpc.ServerStream) error {
						<-ss.Context().Done()
						return ss.Context().Err()
					})
			}()
			return ended, cancel
		}
		wants := []string{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader}
		picky, _ := serve(wants...)
		easy, cancelEasy := serve()
		still := func(when string) {
			t.Helper()
			synctest.Wait()
			if len(picky)+len(easy) > 0 {
				t.Fatalf("%s: a stream has ended", when)
			}
		}
		time.Sleep(time.Minute)
		still("all is well")
		c.leader.Store(0)
		time.Sleep(2500 * time.Millisecond)
		c.leader.Store(2)
		time.Sleep(time.Minute)
		still("after an election")
		c.leader.Store(0)
		time.Sleep(1900 * time.Millisecond)
		still("soon after the leader was lost")
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if len(picky) != 1 || len(easy) != 0 {
			t.Fatalf("ended: %d that require a leader, %d that do not", len(picky), len(easy))
		}
		if err := <-picky; !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			t.Errorf("it ended with %v", err)
		}
		c.leader.Store(1)
		again, cancelAgain := serve(wants...)
		time.Sleep(time.Minute)
		cancelAgain()
		cancelEasy()
		if err := <-again; !errors.Is(err, context.Canceled) {
			t.Errorf("a canceled stream ended with %v", err)
		}
		<-easy
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if in.leaders.watching {
			t.Error("somebody watches over no streams")
		}
		svc.streams.Close()
	})
}

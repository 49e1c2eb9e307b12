package txn

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// newService is New, with a fake for each dependency that cfg lacks. No node is removed.
func newService(cfg Config, net Net, pusher Pusher) (*Service, error) {
	if cfg.Clock == nil {
		cfg.Clock = clock.NewVirtual(1, time.Hour)
	}
	if cfg.Gone == nil {
		cfg.Gone = func(ids.NodeID) bool { return false }
	}
	if cfg.Decide == nil {
		cfg.Decide = func(context.Context, *pontoonpb.DecideCall) (*pontoonpb.DecideReply, error) {
			return nil, errors.New("fake: there is no placement group")
		}
	}
	cfg.Forwarder = noForwarder{}
	var s *Service
	cfg.Steps = func(ctx context.Context, r multicall.Round) { stepEach(ctx, s.net, r) }
	if cfg.Memory == nil {
		cfg.Memory = budget.New(0)
	}
	probes := tasks.New(0)
	cfg.Breakers = breaker.New(breaker.Config{
		Ranges: net, Alive: func(ids.NodeID) bool { return true }, MayBeLeaderless: net.MayBeLeaderless,
		Timeout: cmp.Or(cfg.Timeout, 7*time.Second), Tasks: probes, Logger: zap.NewNop(),
	})
	s, err := New(cfg, net, pusher)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(s.work.Context(), probes.Close)
	return s, nil
}

// stepEach sends the steps of a round concurrently, each in a call of its own.
func stepEach(ctx context.Context, net Net, r multicall.Round) {
	var wg sync.WaitGroup
	for i := range r.N {
		wg.Go(func() {
			if key, req, reply := r.Step(i); req != nil {
				r.Done(ctx, i, net.Step(ctx, key, r.Kind, req, reply, r.Idempotent))
			}
		})
	}
	wg.Wait()
}

// bareNet is the base of a Net that serves only a few calls. It knows no leaders.
type bareNet struct{ Net }

func (bareNet) MayBeLeaderless([]byte) bool { return true }
func (bareNet) Pace() *pace.Meter           { return new(pace.Meter) }

// noForwarder reaches no other node, so each coordinates its own transactions.
type noForwarder struct{}

func (noForwarder) ProbableLeader([]byte) (*ids.Descriptor, ids.NodeID) { return nil, 0 }
func (noForwarder) Hub() ids.NodeID                                     { return 0 }
func (noForwarder) ForwardedBytes() int64                               { return 0 }

func (noForwarder) ForwardToLeader(context.Context, []byte, proto.Message) (_ proto.Message, done bool, _ error) {
	return nil, false, nil
}

func (noForwarder) ForwardToHub(context.Context, proto.Message) (_ proto.Message, spare, done bool, _ error) {
	return nil, false, false, nil
}

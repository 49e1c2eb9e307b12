package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestRemoveMember: if a removal would cost the majority, it is refused with the reason, and changes nothing.
func TestRemoveMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		core, logs := observer.New(zap.WarnLevel)
		ms[0].cfg.Logger = zap.New(core)
		startAll(ms)
		remove := func(i int, within time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			return ms[0].n.RemoveMember(ctx, ms[i].n.ID())
		}
		gone := ms[2].n
		ms[2].stop()
		ms[2].n = gone
		time.Sleep(5 * time.Second)
		if err := remove(1, time.Minute); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "n3") {
			t.Errorf("n3 is silent, and n2 is removed: %v", err)
		}
		nodes, err := ms[0].n.client.StaleNodes(t.Context())
		for _, m := range nodes {
			if m.State != pontoonpb.NodeState_NODE_UP {
				t.Errorf("%s is %v after a refusal, %v", m.Name, m.State, err)
			}
		}
		if err := remove(2, 5*time.Second); err != nil {
			t.Errorf("n3 is silent and is removed: %v", err)
		}
		if got := logs.FilterMessageSnippet("fewer replicas").All(); len(got) != 1 || !strings.Contains(fmt.Sprint(got), "3 now, 2 afterwards") {
			t.Errorf("warnings about lost replicas: %v", got)
		}
		if err := remove(2, 5*time.Second); !errors.Is(err, rpctypes.ErrGRPCMemberNotFound) {
			t.Errorf("n3 is removed again: %v", err)
		}
		// If a caller's deadline is short, the error says that the member must not be stopped yet. The caller
		// may ask again.
		time.Sleep(5 * time.Second)
		err = remove(1, 200*time.Millisecond)
		if s := fmt.Sprint(err); !strings.Contains(s, "must not be stopped yet") || strings.Contains(s, "not found") {
			t.Errorf("n2 is removed, and the caller does not wait: %v", err)
		}
		if err := remove(1, 10*time.Second); err != nil {
			t.Errorf("n2 is removed: %v", err)
		}
		if err := remove(0, 10*time.Second); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("the last member is removed: %v", err)
		}
	})
}

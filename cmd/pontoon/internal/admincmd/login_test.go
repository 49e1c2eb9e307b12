package admincmd

import (
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

func TestLoginWithoutQuorumNamesOwnerSocket(t *testing.T) {
	for err, want := range map[error]bool{rpctypes.ErrGRPCTimeout: true, rpctypes.ErrGRPCAuthFailed: false} {
		// The fake cluster has no Auth service, so this handler answers the login.
		addr := newFakeCluster().serve(t, grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { return err }))
		got := runLine(t, "cluster status --user root:r --command-timeout=2s", addr)
		if strings.Contains(got, "unix://DATA-DIR/owner.sock") != want {
			t.Errorf("%v: %s", err, got)
		}
	}
}

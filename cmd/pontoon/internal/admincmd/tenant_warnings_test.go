package admincmd

import (
	"context"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// denyingConn rejects every call.
type denyingConn struct{ grpc.ClientConnInterface }

func (denyingConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return rpctypes.ErrGRPCPermissionDenied
}

func TestWarningsWithoutTheirLookups(t *testing.T) {
	a := &cli.Conn{GRPC: denyingConn{}, AdminClient: pontoonpb.NewAdminClient(denyingConn{})}
	var said strings.Builder
	warnOfFormerMembers(t.Context(), &said, a, "next", []byte("/blue/"))
	warnOfDeletedRules(t.Context(), &said, a, []string{"quota/user/blue"})
	if said.Len() > 0 {
		t.Errorf("got %q, want no warning", said.String())
	}
	warnOfDeletedRules(t.Context(), &said, a, []string{"rule//blue/"})
	if !strings.Contains(said.String(), "will not have its placement rules") || strings.Contains(said.String(), "run:") {
		t.Errorf("got %q, want a warning without commands", said.String())
	}
}

package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// moveNamespaces keeps moving a user between two namespaces, both of which its role covers. Its client writes the name of its
// namespace as the value, so a request that any node translates with the other one leaves or finds a wrong value.
func (r *swarmRun) moveNamespaces() {
	const user = "nomad"
	r.c.changeAuth(0, func(ctx context.Context, a pb.AuthServer) error {
		both := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("v/"), RangeEnd: []byte("v0")}
		return errors.Join(
			present(errorOf(a.UserAdd(ctx, &pb.AuthUserAddRequest{Name: user, Password: "p"}))),
			present(errorOf(a.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: user}))),
			errorOf(a.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: user, Perm: both})),
			errorOf(a.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: user, Role: user})))
	})
	r.every(3*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		move := &pontoonpb.NamespaceSetRequest{User: user, Prefix: []byte(oneOf(rng, "v/1/", "v/2/")), SameCustomer: true}
		_, _ = pontoonpb.NewNamespacesClient(r.at(n)).NamespaceSet(ctx, move)
	})
	var token, prefix string
	r.every(time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		// A change revokes the token. So as long as it is valid, the namespace is the one that was listed after the login.
		login, err := pb.NewAuthClient(r.at(n)).Authenticate(ctx, &pb.AuthenticateRequest{Name: user, Password: "p"})
		list, listErr := pontoonpb.NewNamespacesClient(r.at(n)).NamespaceList(ctx, &pontoonpb.NamespaceListRequest{User: user})
		if err != nil || listErr != nil || len(list.Namespaces) == 0 {
			return
		}
		other, current := r.at(oneOf(rng, r.c.staying()...)), string(list.Namespaces[0].Prefix)
		if token != "" && prefix != current && r.useNamespace(withToken(ctx, token), other, prefix) {
			r.errorf("node %d accepts a token of the namespace %s after the change to %s", other.n.index, prefix, current)
		}
		token, prefix = login.Token, current
		r.useNamespace(withToken(ctx, token), other, prefix)
	})
}

// useNamespace writes the only key of a namespace, and lists and watches all keys. It reports whether the write succeeded.
func (r *swarmRun) useNamespace(ctx context.Context, e endpoint, prefix string) bool {
	put, err := e.kv().Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte(prefix), PrevKv: true})
	if same(err, rpctypes.ErrGRPCPermissionDenied) {
		r.errorf("node %d denies a put in the namespace %s", e.n.index, prefix)
	}
	if err != nil {
		return false
	}
	list, _ := e.kv().Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	watched, _ := atPort(ctx, e, func(ctx context.Context, p clientPort) (*pb.WatchResponse, error) {
		stream, err := pb.NewWatchClient(p.conn).Watch(ctx)
		if err != nil {
			return nil, err
		}
		all := &pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: put.Header.Revision}
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: all}}) // Recv returns the error
		if created, err := stream.Recv(); err != nil || created.Canceled {
			return nil, err
		}
		return stream.Recv()
	})
	seen := append([]*mvccpb.KeyValue{put.PrevKv}, list.GetKvs()...)
	for _, ev := range watched.GetEvents() {
		seen = append(seen, ev.Kv)
	}
	r.c.Logf("namespace %s: %d keys, %d events", prefix, len(list.GetKvs()), len(watched.GetEvents()))
	for _, kv := range seen {
		if kv != nil && (string(kv.Key) != "k" || string(kv.Value) != prefix) {
			r.errorf("node %d shows %v in the namespace %s", e.n.index, kv, prefix)
		}
	}
	return true
}

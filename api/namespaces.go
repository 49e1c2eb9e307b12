package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// namespaceServer manages the namespaces of users. The guard applies them to requests.
type namespaceServer struct {
	pontoonpb.UnimplementedNamespacesServer
	svc *Services
}

// NamespaceSet implements pontoonpb.NamespacesServer.
func (s namespaceServer) NamespaceSet(ctx context.Context, r *pontoonpb.NamespaceSetRequest) (*pontoonpb.NamespaceChangeResponse, error) {
	return &pontoonpb.NamespaceChangeResponse{}, s.svc.tenants.SetNamespace(ctx, r)
}

// NamespaceRemove implements pontoonpb.NamespacesServer.
func (s namespaceServer) NamespaceRemove(
	ctx context.Context, r *pontoonpb.NamespaceRemoveRequest,
) (*pontoonpb.NamespaceChangeResponse, error) {
	return changeAuth(ctx, s.svc, "NamespaceRemove", r, &pontoonpb.NamespaceChangeResponse{})
}

// NamespaceList implements pontoonpb.NamespacesServer.
func (s namespaceServer) NamespaceList(ctx context.Context, r *pontoonpb.NamespaceListRequest) (*pontoonpb.NamespaceListResponse, error) {
	c, err := (&authServer{svc: s.svc}).copy(ctx)
	if err != nil {
		return nil, err
	}
	users := []*pontoonpb.AuthUser{c.User(r.GetUser())}
	if r.GetUser() == "" {
		users = c.Users()
	} else if users[0] == nil {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	resp := &pontoonpb.NamespaceListResponse{}
	for _, u := range users {
		if len(u.GetNamespace()) == 0 {
			continue
		}
		key, end := u.GetNamespace(), []byte(clientv3.GetPrefixRangeEnd(string(u.GetNamespace())))
		id := auth.Identity{User: u.GetName(), Since: u.GetSince()}
		denied := c.Check(id, auth.Need{Key: key, End: end}, auth.Need{Write: true, Key: key, End: end})
		resp.Namespaces = append(resp.Namespaces, &pontoonpb.UserNamespace{User: u.GetName(), Prefix: u.GetNamespace(), Permitted: denied == nil})
	}
	return resp, nil
}

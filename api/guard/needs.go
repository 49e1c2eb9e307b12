package guard

import (
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// client is the client of a request, as one copy of the users and roles knows it.
type client struct {
	auth.Identity
	copy *auth.Copy
	// leases has the permissions that are still to be checked. The keys of a lease lie in many ranges, so it
	// takes a while to find them.
	leases []leaseNeed
}

// may returns etcd's error if the client may not make a request.
func (c *client) may(req any) error {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return c.read(r.GetKey(), r.GetRangeEnd())
	case *pb.PutRequest:
		return c.put(r)
	case *pb.DeleteRangeRequest:
		return c.deleteRange(r)
	case *pb.TxnRequest:
		return c.txn(r)
	case *pb.CompactionRequest, *pb.DefragmentRequest:
		if t := c.caller().Tenant; t != nil {
			return c.write(ids.Next(t.Prefix), tenancy.End(t.Prefix))
		}
		if _, defragments := r.(*pb.DefragmentRequest); defragments && c.copy.HasBuiltIn(c.Identity, auth.OperatorRole) {
			return nil
		}
		return c.copy.CheckRoot(c.Identity)
	case *pb.LeaseRevokeRequest:
		return c.lease(r.GetID(), true)
	case *pb.LeaseKeepAliveRequest:
		return c.lease(r.GetID(), true)
	case *pb.LeaseTimeToLiveRequest:
		if r.GetKeys() {
			return c.lease(r.GetID(), false)
		}
		return c.copy.Check(c.Identity)
	case *pb.LeaseLeasesRequest:
		c.leases = append(c.leases, leaseNeed{all: true})
		return c.copy.Check(c.Identity)
	case *pontoonpb.KeysRequest:
		return c.readBelow(r.GetPrefix())
	case *pontoonpb.TenantIdentifyRequest:
		return c.readBelow(r.GetPrefix())
	case *pb.AlarmRequest:
		if r.GetAction() == pb.AlarmRequest_GET {
			return c.copy.Check(c.Identity)
		}
		return c.copy.CheckRoot(c.Identity)
	case *pb.SnapshotRequest:
		if t := c.caller().Tenant; t != nil {
			return c.readBelow(t.Prefix)
		}
		return c.copy.CheckRoot(c.Identity)
	case *pb.AuthUserGetRequest:
		if r.GetName() == "" && c.User == "" {
			return rpctypes.ErrGRPCUserNotFound // as etcd says
		}
		return c.own(r.GetName() == c.User)
	case *pb.AuthRoleGetRequest:
		return c.own(slices.Contains(c.copy.User(c.User).GetRoles(), r.GetRole()))
	}
	return rpctypes.ErrGRPCPermissionDenied // the method has a rule that does not fit
}

func (c *client) read(key, end []byte) error {
	return c.copy.Check(c.Identity, auth.Need{Key: key, End: end})
}

// readBelow checks that the client may read every key with a prefix.
func (c *client) readBelow(prefix []byte) error {
	end := keynames.EndOf(prefix)
	if len(end) == 0 {
		end = []byte{0}
	}
	if len(prefix) == 0 {
		prefix = []byte{0}
	}
	return c.read(prefix, end)
}

func (c *client) write(key, end []byte) error {
	return c.copy.Check(c.Identity, auth.Need{Write: true, Key: key, End: end})
}

// put checks a Put. With a lease, the client also needs write permission for the lease's other keys. A client that
// attaches a key could otherwise delete keys that it may not write.
func (c *client) put(r *pb.PutRequest) error {
	err := c.write(r.GetKey(), nil)
	if err == nil && r.GetPrevKv() {
		err = c.read(r.GetKey(), nil)
	}
	if err == nil && r.GetLease() != 0 {
		err = c.lease(r.GetLease(), true)
	}
	return err
}

func (c *client) deleteRange(r *pb.DeleteRangeRequest) error {
	err := c.write(r.GetKey(), r.GetRangeEnd())
	if err == nil && r.GetPrevKv() {
		err = c.read(r.GetKey(), r.GetRangeEnd())
	}
	return err
}

// txn needs permission for both branches, whichever is taken, and for everything that is nested in them.
func (c *client) txn(r *pb.TxnRequest) error {
	for _, cmp := range r.GetCompare() {
		if err := c.read(cmp.GetKey(), cmp.GetRangeEnd()); err != nil {
			return err
		}
	}
	for _, ops := range [...][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range ops {
			var err error
			switch o := op.GetRequest().(type) {
			case *pb.RequestOp_RequestRange:
				err = c.read(o.RequestRange.GetKey(), o.RequestRange.GetRangeEnd())
			case *pb.RequestOp_RequestPut:
				err = c.put(o.RequestPut)
			case *pb.RequestOp_RequestDeleteRange:
				err = c.deleteRange(o.RequestDeleteRange)
			case *pb.RequestOp_RequestTxn:
				err = c.txn(o.RequestTxn)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// lease notes a permission for the keys of a lease. Whatever the keys are, the client must have an identity.
func (c *client) lease(id int64, write bool) error {
	c.leases = append(c.leases, leaseNeed{id: id, write: write})
	return c.copy.Check(c.Identity)
}

// own allows a request about the client's own user or roles (theirs), and any such request for the root role.
func (c *client) own(theirs bool) error {
	if err := c.copy.Check(c.Identity); err != nil || theirs {
		return err
	}
	return c.copy.CheckRoot(c.Identity)
}

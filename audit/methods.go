package audit

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// Methods returns the methods that a line can have, sorted. Reads are among them, because a denied call is
// always recorded.
func Methods() []string {
	all := append(slices.Collect(maps.Keys(levels)), MemberJoin, MemberConnect, NodeStart)
	for _, d := range []*grpc.ServiceDesc{
		&pb.KV_ServiceDesc, &pb.Watch_ServiceDesc, &pb.Lease_ServiceDesc, &pb.Cluster_ServiceDesc,
		&pb.Maintenance_ServiceDesc, &pb.Auth_ServiceDesc, &pontoonpb.Admin_ServiceDesc, &pontoonpb.Recovery_ServiceDesc,
		&pontoonpb.Usage_ServiceDesc, &pontoonpb.Namespaces_ServiceDesc, &pontoonpb.LeaseOwners_ServiceDesc, &pontoonpb.Tenants_ServiceDesc,
	} {
		for _, m := range d.Methods {
			all = append(all, shortName(d.ServiceName)+"/"+m.MethodName)
		}
		for _, m := range d.Streams {
			all = append(all, shortName(d.ServiceName)+"/"+m.StreamName)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// CheckOp returns an error if a query for an operation on keys could never match.
func CheckOp(op string) error {
	if op != "" && !slices.Contains(Ops, op) {
		return fmt.Errorf("invalid operation %.80q: expected one of %s", op, strings.Join(Ops, ", "))
	}
	return nil
}

// CheckMethod returns an error that lists the methods if a query for name could never match. Without it, a
// typo would look like proof that nothing has happened.
func CheckMethod(name string) error {
	all := Methods()
	if slices.ContainsFunc(all, func(m string) bool { return hasName(m, name) }) {
		return nil
	}
	var list strings.Builder
	last := ""
	for _, m := range all {
		service, method, ok := strings.Cut(m, "/")
		if !ok { // LeaseExpired, which sorts after the methods of Lease
			service, method = last, m
		}
		if service != last {
			fmt.Fprintf(&list, "\n  %s:", service)
		}
		last = service
		list.WriteString(" " + method)
	}
	return fmt.Errorf("invalid method %q: expected one of%s", name, list.String())
}

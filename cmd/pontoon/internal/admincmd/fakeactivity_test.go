package admincmd

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// What the nodes of the fake cluster are busy with: nothing, unless some of them have errors.

func (f *fakeCluster) Slow(
	context.Context, *pontoonpb.ActivityRequest,
) (*pontoonpb.SlowResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.errors) == 0 {
		return &pontoonpb.SlowResponse{}, nil
	}
	at := time.Date(2026, 12, 23, 14, 31, 7, 0, time.UTC).UnixMilli()
	return &pontoonpb.SlowResponse{Errors: f.errors, Requests: []*pontoonpb.SlowRequest{{
		TimeUnixMs: at, Node: 10, Method: "KV/Range", What: "Pods", TookUs: 1_900_000,
		Key: []byte("/registry/pods/"), RangeEnd: []byte("/registry/pods0"),
		Client: "10.0.0.7:51002", User: "apiserver", Parts: []*pontoonpb.SlowPart{
			{Text: "asking for the current revision", TookUs: 1200, RangeId: 3, Node: 10},
			{Text: "waiting for a replica that was behind", TookUs: 1_700_000, RangeId: 3, Node: 11},
		},
	}, {
		TimeUnixMs: at - 60_000, Node: 11, Method: "KV/Txn", TookUs: 7_000_000,
		Key: []byte("/leases/node-17-with-a-name-that-does-not-fit-on-any-screen"), What: "/leases/node-17-~t-on-any-screen",
		Error: "rpc error: code = Unavailable desc = etcdserver: request timed out",
		Parts: []*pontoonpb.SlowPart{
			{Text: "failed attempts: range 4 has no leader here", TookUs: 7_000_000, RangeId: 4},
		},
	}}}, nil
}

func (f *fakeCluster) Watchers(
	context.Context, *pontoonpb.ActivityRequest,
) (*pontoonpb.WatchersResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.errors) == 0 {
		return &pontoonpb.WatchersResponse{}, nil
	}
	return &pontoonpb.WatchersResponse{Errors: f.errors, Total: 1204, Watchers: []*pontoonpb.WatcherRow{{
		Node: 10, Client: "10.0.0.7:51002", User: "apiserver", What: "Pods", LateMs: 8400, Revision: 17,
		Key: []byte("/registry/pods/"), RangeEnd: []byte("/registry/pods0"), Events: 120,
	}, {
		Node: 11, Client: "[fd00::17]:40912", Key: []byte{0}, RangeEnd: []byte{0}, What: "all keys",
		Revision: 21, Events: 2.5,
	}}}, nil
}

func (f *fakeCluster) Transactions(
	context.Context, *pontoonpb.ActivityRequest,
) (*pontoonpb.TransactionsResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.errors) == 0 {
		return &pontoonpb.TransactionsResponse{}, nil
	}
	const state = "its coordinator is silent; the range that decides it is asked, " +
		"and aborts it unless it has committed"
	keys := func(ks ...string) (out [][]byte) {
		for _, k := range ks {
			out = append(out, []byte(k))
		}
		return out
	}
	return &pontoonpb.TransactionsResponse{Errors: f.errors, Transactions: []*pontoonpb.TransactionRow{{
		Id: "d/117.1", Node: 10, RangeId: 3, Anchor: 4, AgeMs: 14_000, Locks: 1, Waiting: 12, State: state,
		Keys: keys("/bank/alice"),
	}, {
		Id: "d/117.1", Node: 11, RangeId: 4, Anchor: 4, AgeMs: 13_900, Locks: 6, State: state,
		Keys: keys("/bank/bob", "/bank/carol", "/bank/dave", "/bank/erin"),
	}}}, nil
}

func (f *fakeCluster) NodeLog(
	_ context.Context, r *pontoonpb.NodeLogRequest,
) (*pontoonpb.NodeLogResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch r.Level {
	case "":
	case "debug":
		f.debugging = r.ForMs
	case "info":
		f.debugging = 0
	default:
		return nil, status.Errorf(codes.FailedPrecondition, "pontoon: the log level %q is none", r.Level)
	}
	if f.debugging > 0 {
		return &pontoonpb.NodeLogResponse{Level: "debug", Usual: "info", LeftMs: f.debugging}, nil
	}
	return &pontoonpb.NodeLogResponse{Level: "info", Usual: "info"}, nil
}

type fakeUsage struct {
	pontoonpb.UnimplementedUsageServer
}

func (fakeUsage) UserUsage(context.Context, *pontoonpb.ActivityRequest) (*pontoonpb.UserUsageResponse, error) {
	return &pontoonpb.UserUsageResponse{Errors: []string{"node n3 did not respond"}, Users: []*pontoonpb.UserUsageRow{
		{User: "tenant-7", Share: 0.93, Resource: "bytes", Reads: 410, Writes: 2, Bytes: 80 << 20, Rejected: 12, Connections: 122, Watchers: 60, Events: 3},
	}}, nil
}

package api

import (
	"errors"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// checkCallMetrics checks the metrics of a server that has answered some puts.
func checkCallMetrics(t *testing.T, families []*dto.MetricFamily) {
	t.Helper()
	byName := map[string]*dto.MetricFamily{}
	for _, f := range families {
		byName[f.GetName()] = f
	}
	if byName["grpc_server_handling_seconds"] != nil {
		t.Error("grpc_server_handling_seconds is there without --metrics=extensive")
	}
	for _, name := range []string{
		"etcd_network_client_grpc_sent_bytes_total", "etcd_network_client_grpc_received_bytes_total",
	} {
		if f := byName[name]; f == nil || f.Metric[0].Counter.GetValue() == 0 {
			t.Errorf("%s: %v", name, f)
		}
	}
	// find returns the metrics of puts with another label.
	find := func(name, value string) (found []*dto.Metric) {
		for _, m := range byName[name].GetMetric() {
			labels := map[string]bool{}
			for _, l := range m.Label {
				labels[l.GetValue()] = true
			}
			if labels["Put"] && labels[value] {
				found = append(found, m)
			}
		}
		return found
	}
	if found := find("pontoon_request_seconds", "etcdserverpb.KV"); len(found) != 1 ||
		found[0].Histogram.GetSampleCount() == 0 {
		t.Errorf("the duration of puts: %v", found)
	}
	if found := find("grpc_server_handled_total", "DataLoss"); len(found) != 1 {
		t.Errorf("the puts with an error that never came: %v", found)
	}
}

func TestProposalFailed(t *testing.T) {
	put := &pb.PutRequest{Key: []byte("a")}
	read := &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a")}}},
	}}
	write := &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
	for _, tc := range []struct {
		req  any
		err  error
		want bool
	}{
		{put, nil, false},
		{put, rpctypes.ErrGRPCTimeout, true},
		{put, rpctypes.ErrGRPCTimeoutDueToLeaderFail, true},
		{put, rpctypes.ErrGRPCNoSpace, false},
		{put, errors.New("a bug"), false},
		{write, rpctypes.ErrGRPCTimeout, true},
		{read, rpctypes.ErrGRPCTimeout, false},
		{&pb.RangeRequest{Key: []byte("a")}, rpctypes.ErrGRPCTimeout, false},
	} {
		if got := proposalFailed(tc.req, tc.err); got != tc.want {
			t.Errorf("%T %v, %v: %v", tc.req, tc.req, tc.err, got)
		}
	}
}

func TestOperations(t *testing.T) {
	get := &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: &pb.RangeResponse{}}}
	put := &pb.ResponseOp{Response: &pb.ResponseOp_ResponsePut{ResponsePut: &pb.PutResponse{}}}
	del := &pb.ResponseOp{Response: &pb.ResponseOp_ResponseDeleteRange{
		ResponseDeleteRange: &pb.DeleteRangeResponse{},
	}}
	nested := &pb.ResponseOp{Response: &pb.ResponseOp_ResponseTxn{
		ResponseTxn: &pb.TxnResponse{Responses: []*pb.ResponseOp{put, del}},
	}}
	for _, tc := range []struct {
		resp                       any
		ranges, puts, deletes, txn float64
	}{
		{resp: &pb.RangeResponse{}, ranges: 1},
		{resp: &pb.PutResponse{}, puts: 1},
		{resp: &pb.DeleteRangeResponse{}, deletes: 1},
		{resp: &pb.CompactionResponse{}},
		{resp: &pb.TxnResponse{}},
		{resp: &pb.TxnResponse{Responses: []*pb.ResponseOp{put}}, puts: 1},
		{resp: &pb.TxnResponse{Responses: []*pb.ResponseOp{put, get}}, puts: 1, ranges: 1, txn: 1},
		{
			resp:   &pb.TxnResponse{Responses: []*pb.ResponseOp{nested, get}},
			ranges: 1, puts: 1, deletes: 1, txn: 1,
		},
	} {
		o := newOperations(nil)
		o.count(tc.resp)
		var got []float64
		for _, c := range []prometheus.Counter{o.ranges, o.puts, o.deletes, o.txns} {
			var m dto.Metric
			if err := c.Write(&m); err != nil {
				t.Fatal(err)
			}
			got = append(got, m.Counter.GetValue())
		}
		if want := []float64{tc.ranges, tc.puts, tc.deletes, tc.txn}; !slices.Equal(got, want) {
			t.Errorf("%v: counted %v, want %v", tc.resp, got, want)
		}
	}
}

package api

import (
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// newOverloaded returns the counter of refused requests.
func newOverloaded(reg prometheus.Registerer) prometheus.Counter {
	c := prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: "pontoon", Subsystem: "router", Name: "overloaded_total",
		Help: "Requests rejected because too many were in flight.",
	})
	if reg != nil {
		reg.MustRegister(c)
	}
	return c
}

// etcdCounter registers a counter under one of etcd's names; reg may be nil.
func etcdCounter(reg prometheus.Registerer, name, help string) prometheus.Counter {
	c := prometheus.NewCounter(prometheus.CounterOpts{Namespace: "etcd", Name: name, Help: help})
	if reg != nil {
		reg.MustRegister(c)
	}
	return c
}

// callMetrics are the metrics of clients' calls. etcd's dashboards and alert rules use those without a prefix
// of ours, so their names, labels and buckets are etcd's.
type callMetrics struct {
	started  *prometheus.CounterVec
	handled  *prometheus.CounterVec
	handling *prometheus.HistogramVec // nil: not wanted
	received *prometheus.CounterVec
	sent     *prometheus.CounterVec
	requests *prometheus.HistogramVec
	failed   prometheus.Counter
	done     operations
	versions *clientVersions
}

// newCallMetrics registers the metrics; reg may be nil. extensive is etcd's --metrics=extensive.
func newCallMetrics(reg prometheus.Registerer, extensive bool) *callMetrics {
	labels := []string{"grpc_type", "grpc_service", "grpc_method"}
	m := &callMetrics{
		started: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "grpc_server_started_total", Help: "RPCs started on the server.",
		}, labels),
		handled: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "grpc_server_handled_total", Help: "RPCs completed on the server, by code.",
		}, append(labels[:3:3], "grpc_code")),
		received: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "grpc_server_msg_received_total", Help: "Messages received on the server.",
		}, labels),
		sent: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "grpc_server_msg_sent_total", Help: "Messages sent by the server.",
		}, labels),
		requests: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "pontoon_request_seconds",
			Help:    "Request latency, excluding calls that are long-running by design.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 17),
		}, labels[1:]),
		failed: etcdCounter(reg, "server_proposals_failed_total",
			"Writes that returned an error because their commit was not confirmed in time."),
		done: newOperations(reg), versions: newClientVersions(reg),
	}
	all := []prometheus.Collector{m.started, m.handled, m.received, m.sent, m.requests}
	if extensive {
		m.handling = prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "grpc_server_handling_seconds", Help: "Duration of RPCs on the server.",
			Buckets: prometheus.DefBuckets, // as etcd's
		}, labels)
		all = append(all, m.handling)
	}
	if reg != nil {
		reg.MustRegister(all...)
	}
	return m
}

// takesLong has the unary methods that take long by design. They wait for other clients, or their work grows
// with the data.
var takesLong = map[string]bool{
	"/v3lockpb.Lock/Lock":                          true,
	"/v3electionpb.Election/Campaign":              true,
	pb.Maintenance_Defragment_FullMethodName:       true,
	pb.Maintenance_Hash_FullMethodName:             true,
	pb.Maintenance_HashKV_FullMethodName:           true,
	pb.Maintenance_MoveLeader_FullMethodName:       true,
	pontoonpb.Recovery_RecoveryPlan_FullMethodName: true,
	pontoonpb.Recovery_RangeRecover_FullMethodName: true,
	pontoonpb.Admin_RangeCheck_FullMethodName:      true,
	pontoonpb.Admin_RangeTransfer_FullMethodName:   true,
}

// proposes reports whether a request needs a commit.
func proposes(req any) bool {
	switch r := req.(type) {
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.CompactionRequest,
		*pb.LeaseGrantRequest, *pb.LeaseRevokeRequest:
		return true
	case *pb.TxnRequest:
		return len(eval.TxnSpans(r).Writes) > 0
	}
	return false
}

// proposalFailed reports whether a request failed for want of a commit. Refusals do not count.
func proposalFailed(req any, err error) bool {
	if err == nil || !proposes(req) {
		return false
	}
	c := status.Code(err)
	return c == codes.Unavailable || c == codes.DeadlineExceeded
}

// announce makes the series of all methods and codes, with the value 0, as etcd does. A query for errors then
// has a result before the first one.
func (m *callMetrics) announce(services map[string]grpc.ServiceInfo) {
	for service, info := range services {
		for _, method := range info.Methods {
			labels := []string{callType(method.IsClientStream, method.IsServerStream), service, method.Name}
			for _, c := range []*prometheus.CounterVec{m.started, m.received, m.sent} {
				c.WithLabelValues(labels...)
			}
			for c := codes.OK; c <= codes.Unauthenticated; c++ {
				m.handled.WithLabelValues(append(labels[:3:3], c.String())...)
			}
		}
	}
}

// callType returns the value of the label grpc_type.
func callType(clientStreams, serverStreams bool) string {
	switch {
	case clientStreams && serverStreams:
		return "bidi_stream"
	case clientStreams:
		return "client_stream"
	case serverStreams:
		return "server_stream"
	}
	return "unary"
}

// traffic counts the bytes of clients' messages, without what gRPC adds.
type traffic struct{ sent, received prometheus.Counter }

func newTraffic(reg prometheus.Registerer) traffic {
	return traffic{
		sent:     etcdCounter(reg, "network_client_grpc_sent_bytes_total", "Bytes sent to clients."),
		received: etcdCounter(reg, "network_client_grpc_received_bytes_total", "Bytes received from clients."),
	}
}

// Marshal implements encoding.CodecV2.
func (c countingCodec) Marshal(v any) (mem.BufferSlice, error) {
	data, err := c.Codec.Marshal(v)
	c.traffic.sent.Add(float64(data.Len()))
	return data, err
}

// Unmarshal implements encoding.CodecV2.
func (c countingCodec) Unmarshal(data mem.BufferSlice, v any) error {
	c.traffic.received.Add(float64(data.Len()))
	return c.Codec.Unmarshal(data, v)
}

// countingCodec is the codec of the server for clients.
type countingCodec struct {
	sendbuf.Codec
	traffic traffic
}

// operations counts what the requests of this node's clients have done, under etcd's names. etcd counts a
// write at every member that applies it. Here the sum over all nodes is that of the cluster.
type operations struct{ ranges, puts, deletes, txns prometheus.Counter }

func newOperations(reg prometheus.Registerer) operations {
	return operations{
		ranges:  etcdCounter(reg, "mvcc_range_total", "Range requests from clients of this node."),
		puts:    etcdCounter(reg, "mvcc_put_total", "Put requests from clients of this node."),
		deletes: etcdCounter(reg, "mvcc_delete_total", "DeleteRange requests from clients of this node."),
		txns:    etcdCounter(reg, "mvcc_txn_total", "Client transactions with more than one operation."),
	}
}

// count counts the operations that a response answers.
func (o *operations) count(resp any) {
	switch r := resp.(type) {
	case *pb.RangeResponse:
		o.ranges.Inc()
	case *pb.PutResponse:
		o.puts.Inc()
	case *pb.DeleteRangeResponse:
		o.deletes.Inc()
	case *pb.TxnResponse:
		if o.countTxn(r) > 1 {
			o.txns.Inc()
		}
	}
}

// countTxn counts the operations of a transaction and of those nested in it. It returns their number.
func (o *operations) countTxn(r *pb.TxnResponse) (n int) {
	for _, op := range r.Responses {
		switch op := op.Response.(type) {
		case *pb.ResponseOp_ResponseRange:
			o.ranges.Inc()
		case *pb.ResponseOp_ResponsePut:
			o.puts.Inc()
		case *pb.ResponseOp_ResponseDeleteRange:
			o.deletes.Inc()
		case *pb.ResponseOp_ResponseTxn:
			n += o.countTxn(op.ResponseTxn)
			continue
		}
		n++
	}
	return n
}

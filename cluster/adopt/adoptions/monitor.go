// Package adoptions is a node's part in pontoon adopt, apart from the gate. It reports copies that are behind, confirms
// fences, and closes the prefixes of a restored cluster.
package adoptions

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	pollInterval = 5 * time.Second
	// seriesMax limits the adoptions that have metrics, and problemsMax those that status names.
	seriesMax   = 1000
	problemsMax = 10
	pageRecords = 256
)

// Monitor reports the adoptions that need an operator.
type Monitor struct {
	// Leads reports whether this node is the one to report, and Adopting whether a prefix is closed for an adoption.
	Leads, Adopting func() bool
	Range           func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error)
	Now             func() time.Time
	Board           *problem.Board

	mu      sync.Mutex
	records []adopt.Record // those that are not done; guarded by mu
}

var (
	lagDesc = prometheus.NewDesc("pontoon_adoption_lag_seconds",
		"Age of the copy of an adoption that follows its source.", []string{"adoption"}, nil)
	behindDesc = prometheus.NewDesc("pontoon_adoption_behind",
		"Whether an adoption has failed, has stalled or is over a minute behind its source (1) or not (0).", []string{"adoption"}, nil)
)

// Run reads the records until ctx ends. If that fails, the last ones keep aging.
func (m *Monitor) Run(ctx context.Context) {
	m.Board.Watch(m.problems)
	// Without adoptions, it reads only once: a restore by 0.4.0 leaves records whose prefixes are not closed.
	for none := false; clock.Sleep(ctx, pollInterval); {
		var records []adopt.Record
		var err error
		if m.Leads() && (!none || m.Adopting()) {
			records, err = m.read(ctx)
			none = err == nil && len(records) == 0
		}
		if err == nil {
			m.mu.Lock()
			m.records = records
			m.mu.Unlock()
		}
	}
}

func (m *Monitor) read(ctx context.Context) (records []adopt.Record, _ error) {
	span := gate.Prefix(adopt.RecordPrefix)
	for more := true; more && len(records) < seriesMax; {
		resp, err := m.Range(ctx, &pb.RangeRequest{Key: span.Start, RangeEnd: span.End, Limit: pageRecords})
		if err != nil {
			return nil, err
		}
		for _, kv := range resp.Kvs {
			if r, ok := decode(kv); ok && r.Phase != adopt.Done && len(records) < seriesMax {
				records = append(records, r)
			}
			span.Start = append(slices.Clip(kv.Key), 0)
		}
		more = resp.More
	}
	return records, nil
}

// decode rejects the keys that pontoon adopt has not written.
func decode(kv *mvccpb.KeyValue) (adopt.Record, bool) {
	r, err := adopt.DecodeRecord(kv)
	return r, err == nil && string(kv.Key) == adopt.RecordPrefix+r.Name
}

func (m *Monitor) last() []adopt.Record {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.records
}

func (m *Monitor) problems() (all []*pontoonpb.Problem) {
	for _, r := range m.last() {
		if text, remedy := r.Trouble(m.Now()); text != "" && len(all) < problemsMax {
			all = append(all, problem.AdoptionBehind.New("adoption "+r.Name+": "+text, "STEPS", remedy))
		}
	}
	return all
}

// Describe implements prometheus.Collector.
func (m *Monitor) Describe(ch chan<- *prometheus.Desc) {
	ch <- lagDesc
	ch <- behindDesc
}

// Collect implements prometheus.Collector.
func (m *Monitor) Collect(ch chan<- prometheus.Metric) {
	for _, r := range m.last() {
		if lag, ok := r.Lag(m.Now()); ok {
			ch <- prometheus.MustNewConstMetric(lagDesc, prometheus.GaugeValue, lag.Seconds(), r.ID())
		}
		behind := 0.0
		if text, _ := r.Trouble(m.Now()); text != "" {
			behind = 1
		}
		ch <- prometheus.MustNewConstMetric(behindDesc, prometheus.GaugeValue, behind, r.ID())
	}
}

package router

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

type fakeCounter struct {
	prometheus.Counter
	n int
}

func (c *fakeCounter) Inc() { c.n++ }

// The fast path of a write calls logsSlow before finish, and must still be counted once.
func TestRequestLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		count := &fakeCounter{}
		l := &requestLog{
			self: 7, threshold: time.Second, log: zap.NewNop(), slowCount: count,
			caller: func(context.Context) (string, string) { return "client", "alice" },
		}
		for i, took := range []time.Duration{time.Second, time.Second - 1, time.Minute} {
			tm := timing{start: time.Now()}
			time.Sleep(took)
			if logged := l.logsSlow(&tm, took); logged != (took >= time.Second) {
				t.Errorf("a request of %v is logged: %v", took, logged)
			}
			l.finish(t.Context(), &tm, &pb.PutRequest{Key: []byte{'a' + byte(i)}}, nil)
		}
		kept := l.slow.newestFirst()
		if count.n != 2 || len(kept) != 2 {
			t.Fatalf("counted %d and kept %d slow requests, want 2", count.n, len(kept))
		}
		if r := kept[0]; string(r.Key) != "c" || r.Node != 7 || r.User != "alice" {
			t.Errorf("the newest is %v", r)
		}
	})
}

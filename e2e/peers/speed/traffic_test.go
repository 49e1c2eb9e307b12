package main

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A measurement must see only the callers of its own phase, even if the previous one had more and slower requests.
func TestPhasesDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		traffic := newTraffic()
		defer traffic.stop()
		var inFlight atomic.Int64
		for _, callers := range []int{30, 3, 50} {
			traffic.begin(&phase{callers: callers, conns: []*clientv3.Client{nil}, request: func(*caller) error {
				n := inFlight.Add(1)
				defer inFlight.Add(-1)
				time.Sleep(time.Duration(n) * 100 * time.Millisecond)
				return nil
			}}, 0)
			if synctest.Wait(); inFlight.Load() != int64(callers) {
				t.Errorf("%d requests are in flight, want %d", inFlight.Load(), callers)
			}
		}
	})
}

package multiraft

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestQueueWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &Host{}
		h.queue.init()
		for _, wait := range []time.Duration{3 * time.Millisecond, time.Millisecond} {
			for range 4 * queueSampleEvery {
				h.queue.push(&Group{})
				time.Sleep(wait)
				h.queue.pop(nil, 1)
			}
			if got, again := h.QueueWait(), h.QueueWait(); got != wait || again != 0 {
				t.Errorf("got %v and then %v, want %v and then 0", got, again, wait)
			}
		}
	})
}

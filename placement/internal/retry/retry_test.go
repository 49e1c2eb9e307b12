package retry

import (
	"maps"
	"testing"
	"time"
)

func TestLog(t *testing.T) {
	merge, transfer := Step{"merge", "merge"}, Step{"leaders", "transfer-leader"}
	backoff, log := Backoff{Min: time.Second, Max: time.Minute}, Log{}
	for range 100 {
		log.Failed(3, merge, "no", 0, backoff)
	}
	log.Failed(3, transfer, "no", 0, backoff)
	if got, want := log.Wait(3, merge, 0), "waiting 60s to retry: merge failed 100 times: no"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := log.Wait(3, transfer, time.Second) + log.Wait(4, merge, 0); got != "" {
		t.Errorf("another step waits: %s", got)
	}
	snapshot := maps.Clone(log)
	log.Expire(forgetAfter + time.Second)
	if len(log[3]) != 1 || len(snapshot[3]) != 2 || snapshot[3][1].Step != transfer {
		t.Errorf("after one expiry, the log is %v and its snapshot %v", log, snapshot)
	}
	log.Expire(forgetAfter + time.Minute)
	if len(log) > 0 {
		t.Errorf("old failures stay: %v", log)
	}
}

package recovery

import (
	"testing"
	"time"
)

func TestTermAfter(t *testing.T) {
	restored := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	late, now := uint64(restored.Add(time.Minute).UnixMicro()), restored.Add(time.Hour)
	if got := termAfter(uint64(restored.UnixMicro()), now); got <= late {
		t.Errorf("term %d is not above %d, at which a lost member was restored", got, late)
	}
	if got := termAfter(7, now); got != 7+skip {
		t.Errorf("term 7 became %d", got)
	}
}

package retry

import (
	"math"
	"testing"
	"time"
)

func TestDoublesUpToMax(t *testing.T) {
	b := Backoff{Min: 3, Max: 25}
	var last time.Duration
	for attempt, want := range []time.Duration{3, 6, 12, 24, 25, 25} {
		if last = b.Next(last); last != want || b.Delay(attempt) != want {
			t.Errorf("attempt %d: Next is %d and Delay %d, expected %d", attempt, last, b.Delay(attempt), want)
		}
	}
	for attempt, want := range map[int]time.Duration{-1: 3, 62: 25, 63: 25, 64: 25, math.MaxInt: 25} {
		if got := b.Delay(attempt); got != want {
			t.Errorf("attempt %d: got %d, expected %d", attempt, got, want)
		}
	}
}

func TestJitter(t *testing.T) {
	for _, c := range []struct {
		name      string
		jitter    func(time.Duration) time.Duration
		low, high time.Duration
	}{{"Shorten", Shorten, 5, 10}, {"Spread", Spread, 5, 14}, {"Lengthen", Lengthen, 10, 12}} {
		b := Backoff{Min: 1, Max: 10, Jitter: c.jitter}
		for _, delay := range []func() time.Duration{
			func() time.Duration { return b.Delay(9) }, func() time.Duration { return b.Next(9) },
		} {
			low, high := time.Hour, time.Duration(0)
			for range 1000 {
				d := delay()
				low, high = min(low, d), max(high, d)
			}
			if low != c.low || high != c.high {
				t.Errorf("%s: delays from %d to %d, expected %d to %d", c.name, low, high, c.low, c.high)
			}
		}
		if d := (Backoff{Jitter: c.jitter}).Delay(0); d != 0 {
			t.Errorf("%s: a delay of 0 became %d", c.name, d)
		}
	}
}

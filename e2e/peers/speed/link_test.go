package main

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A link delays each byte by the same time, however many are in flight.
func TestCopyDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sender, from := net.Pipe()
		to, receiver := net.Pipe()
		go copyDelayed(to, from, 10*time.Millisecond)
		began := time.Now()
		go func() {
			for i := range 20 {
				_, _ = sender.Write([]byte{byte(i)})
				time.Sleep(time.Millisecond)
			}
			_ = sender.Close()
		}()
		got := make([]byte, 1)
		for i := range 20 {
			_, err := receiver.Read(got)
			if at := time.Since(began); err != nil || got[0] != byte(i) || at != time.Duration(10+i)*time.Millisecond {
				t.Fatalf("byte %d: got %d after %v: %v", i, got[0], at, err)
			}
		}
		if _, err := receiver.Read(got); err != io.EOF {
			t.Errorf("after the sender closed: %v", err)
		}
	})
}

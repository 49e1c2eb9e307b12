package grpcserver

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/iotest"
)

func TestReaderReturnsItsLargeBuffer(t *testing.T) {
	source, input := rand.NewChaCha8([32]byte{}), make([]byte, 4<<20)
	_, _ = source.Read(input)
	r, rng := reader{from: iotest.HalfReader(bytes.NewReader(input))}, rand.New(source)
	for len(input) > 0 {
		n := min(len(input), 1+rng.IntN(busyBuffer>>rng.IntN(12)))
		if got, err := r.peek(n); err != nil || !bytes.Equal(got, input[:n]) {
			t.Fatalf("wrong bytes %d before the end: %v", len(input), err)
		}
		r.discard(n)
		input = input[n:]
	}
	if _, err := r.peek(frameHeader); err == nil || r.busy != nil {
		t.Errorf("while waiting for a frame: error %v, large buffer %t", err, r.busy != nil)
	}
}

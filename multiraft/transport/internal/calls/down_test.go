package calls

import (
	"context"
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
)

// TestPeerDown raises a false alarm: the peer then responds to all that it gets.
func TestPeerDown(t *testing.T) {
	for name, tc := range map[string]struct {
		ctx    context.Context
		method transport.Method
		sent   bool
		want   error
	}{
		"sent write":      {t.Context(), transport.MethodRange, true, nil},
		"sent read":       {liveness.Interruptible(t.Context()), transport.MethodRange, true, transport.ErrLost},
		"sent exchange":   {t.Context(), transport.MethodExchange, true, transport.ErrLost},
		"queued write":    {t.Context(), transport.MethodRange, false, transport.ErrNotSent},
		"queued snapshot": {t.Context(), transport.MethodSnapshot, false, nil},
	} {
		f, result := NewFinisher(), make(chan error, 2)
		table := NewTable(Limits{QueueMessages: 1, QueueBytes: 100, InFlight: 1}, f)
		table.Add(tc.ctx, tc.method, []byte("x"), func(_ []byte, err error) { result <- err })
		var sent []*Call
		if tc.sent {
			sent = table.Take(nil, 100, 0)
		}
		table.PeerDown()
		sent = table.Take(sent, 100, 0)
		for _, c := range sent {
			table.Answer([]Answer{{ID: c.ID}})
		}
		f.Close()
		err := <-result
		if !errors.Is(err, tc.want) || len(result) > 0 || errors.Is(err, transport.ErrNotSent) != (len(sent) == 0) {
			t.Errorf("%s: got %v and %d more results after %d sends, expected %v", name, err, len(result), len(sent), tc.want)
		}
		if queued, bytes, inFlight := table.Size(); queued+bytes+inFlight != 0 {
			t.Errorf("%s: %d calls of %d bytes are queued, and %d in flight", name, queued, bytes, inFlight)
		}
	}
}

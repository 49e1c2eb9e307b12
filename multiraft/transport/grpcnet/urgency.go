package grpcnet

import "github.com/pontoon-kv/pontoon/multiraft/transport"

// urgency ends a sender's linger when an exchange or a proof is queued. A whole node's requests wait for an exchange,
// and the whole cluster's for the sequencer's proof, so one saturated node would delay them all, several times each.
// Both are batches already, with few in flight, so they add few frames. Without this, skewed gets on nine saturated nodes
// lose 14% of their rate.
type urgency chan struct{}

func newUrgency() urgency { return make(urgency, 1) }

// queued must be called after a call or its response has been queued.
func (u urgency) queued(m transport.Method) {
	if m == transport.MethodExchange || m == transport.MethodProve {
		select {
		case u <- struct{}{}:
		default:
		}
	}
}

// reset must be called before the sender takes a frame from its queue.
func (u urgency) reset() {
	select {
	case <-u:
	default:
	}
}

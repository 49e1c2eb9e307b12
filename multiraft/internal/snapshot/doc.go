// Package snapshot streams a replica's data from one node to another. It knows nothing of Raft groups: the caller
// decides which snapshots are sent and admitted, and installs them.
//
// A snapshot is a series of calls of transport.MethodSnapshot, separate from the Raft messages:
//
//	sender                                     receiver
//	  │ waits for one of sendersMax, pins a view │
//	  │── Begin(header) ────────────────────────►│ admits it: one import per range, importsMax in all, if it fits
//	  │── Chunk, Chunk, … at most windowMax ────►│ writes tables next to the engine
//	  │── End ──────────────────────────────────►│ installs them, if Raft accepts the snapshot
//	  │◄─ result ────────────────────────────────│
package snapshot

import (
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

const (
	// A node starts a snapshot while it sends fewer than sendersMax, but a repair counts only other repairs. It receives
	// at most importsMax, and one more for a repair. Each needs a pinned view or a table writer, and some chunks of up to 1 MiB.
	sendersMax = 2
	importsMax = 4
	// windowMax bounds the chunks of a snapshot that are in flight.
	windowMax = 4
)

// Env is what a Sender and a Receiver share.
type Env struct {
	Engine *storage.Engine
	Logger *zap.Logger
	// Count has the labels direction and result. Bytes has the label direction.
	Count, Bytes *prometheus.CounterVec
}

func (e *Env) count(direction string, err error) {
	result := "ok"
	if err != nil {
		result = "failed"
	}
	e.Count.WithLabelValues(direction, result).Inc()
}

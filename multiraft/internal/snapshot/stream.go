package snapshot

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// keepaliveEvery is the longest silence of a sender, which may have to skip gigabytes of compacted history.
	keepaliveEvery = IdleTimeout / 6
	// yieldMax is how long a chunk waits for repairs. So other snapshots keep their sessions, and never count as stalled.
	yieldMax = IdleTimeout / 3
)

// errCancelled is the result of a job whose Flight was closed.
var errCancelled = errors.New("the snapshot is no longer needed")

// keepalive returns a chunk without records; see storage.Export.
func keepalive() []byte { return []byte{1} }

// patience returns the timeout of a call that follows some bytes. The more a failure would waste, the longer it is. The
// last call needs that time anyway, because the receiver reads all tables when it ingests them.
func patience(least time.Duration, bytes int64) time.Duration {
	return least + time.Duration(bytes/(8<<20))*time.Second
}

// stream sends the chunks of one snapshot.
type stream struct {
	*Sender
	job     *Job
	trailer Trailer
	disk    *diskio.Job
	window  chan struct{} // has an element for each chunk in flight
	fail    context.CancelCauseFunc
}

// stream sends the chunks that export emits, at most windowMax at a time, and returns when all have arrived.
func (s *Sender) stream(ctx context.Context, job *Job, session uint64, export func(context.Context, func([]byte) error) error) error {
	calls, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	st := &stream{
		Sender: s, job: job, trailer: Trailer{job.Range, session, Chunk}, fail: fail,
		disk: s.env.Engine.IO.Begin(diskio.SnapshotClass(job.Repair)), window: make(chan struct{}, windowMax),
	}
	if job.Repair {
		s.repairs.Add(1)
		defer s.repairs.Add(-1)
	}
	reading, stopReading := context.WithCancel(calls)
	chunks := make(chan []byte)
	var reader sync.WaitGroup
	var readErr error
	reader.Go(func() {
		defer close(chunks)
		readErr = export(reading, func(chunk []byte) error {
			select {
			case chunks <- chunk:
				return nil
			case <-reading.Done():
				return reading.Err()
			}
		})
	})
	err := st.sendAll(calls, chunks)
	stopReading()
	reader.Wait()
	for range windowMax { // when the window can be filled, no chunk is in flight
		st.window <- struct{}{}
	}
	if calls.Err() != nil {
		return context.Cause(calls)
	}
	if err == nil {
		err = readErr
	}
	if err != nil {
		// An empty chunk is invalid in every release. It frees the receiver's slot and space before its IdleTimeout.
		_ = s.call(ctx, job.Node, st.trailer.Append(nil), callTimeout)
	}
	return err
}

func (s *stream) sendAll(ctx context.Context, chunks <-chan []byte) error {
	idle := time.NewTimer(keepaliveEvery)
	defer idle.Stop()
	for {
		var chunk []byte
		select {
		case chunk = <-chunks:
			if chunk == nil {
				return nil
			}
			if err := s.pace(ctx, len(chunk)); err != nil {
				return err
			}
			s.env.Bytes.WithLabelValues("sent").Add(float64(len(chunk)))
			s.job.Flight.sent(len(chunk))
		case <-idle.C:
			chunk = keepalive()
		}
		if err := s.sendChunk(ctx, chunk); err != nil {
			return err
		}
		idle.Reset(keepaliveEvery)
	}
}

func (s *stream) sendChunk(ctx context.Context, chunk []byte) error {
	if s.job.Flight.closed.Load() {
		return errCancelled
	}
	select {
	case s.window <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	ctx, end := context.WithTimeout(ctx, min(patience(callTimeout, s.job.Flight.done.Load()), IdleTimeout))
	s.transport.Go(ctx, s.job.Node, transport.MethodSnapshot, s.trailer.Append(chunk), func(_ []byte, err error) {
		end()
		if err != nil {
			s.fail(fmt.Errorf("chunk: %w", err))
		}
		<-s.window
	})
	return nil
}

// pace waits until the disk's budget and the configured rate, which protects the network, allow n more bytes. While
// there are repairs, other snapshots get only the rate that those leave unused.
func (s *stream) pace(ctx context.Context, n int) error {
	for until, reserved := time.Now().Add(yieldMax), false; !reserved; {
		s.mu.Lock()
		now := time.Now()
		wait := min(s.mu.rate.Delay(now), until.Sub(now))
		if reserved = wait <= 0 || s.job.Repair || s.repairs.Load() == 0; reserved {
			wait = s.mu.rate.Reserve(now, n, float64(s.mu.bytesPerSecond))
		} else {
			wait += time.Millisecond // a repair that is due at the same moment goes first
		}
		s.mu.Unlock()
		if wait > 0 && !clock.Sleep(ctx, wait) {
			return context.Cause(ctx)
		}
	}
	return s.disk.Pace(ctx, n)
}

// Estimate returns about how large a snapshot is on the wire, and on the receiver's disk.
func (s *Sender) Estimate(span ids.Span, dataBytes int64) (wire, disk int64) {
	stored, _ := s.env.Engine.SpanBytes(span) // 0 is no estimate
	if dataBytes == 0 {
		return int64(stored), int64(stored)
	}
	unflushed := s.env.Engine.Metrics().WALBytes / 2          // the other half is Raft's log
	return dataBytes, min(dataBytes, int64(stored+unflushed)) // the tables may still have deleted data
}

package snapshot

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/diskio"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

const (
	// queueMax bounds the snapshots that wait to be sent. Raft requests a rejected one again.
	queueMax = 4096
	// callTimeout bounds one call of a snapshot. endTimeout bounds the last one, which waits for the ingest.
	callTimeout = 10 * time.Second
	endTimeout  = time.Minute
)

// Job is a snapshot to send.
type Job struct {
	Range    ids.RangeID
	From, To ids.ReplicaID // From is 0 for a seed
	Node     ids.NodeID    // of To
	Term     uint64        // of the leader
	// Wanted returns an error if the snapshot became unnecessary while it was queued.
	Wanted func() error
	// Sound returns an error if the replica's data must not be copied. It is checked before the first and the last call.
	Sound func() error
	// Done gets the result. It may be nil.
	Done func(error)
}

// seedKey identifies the seeds that duplicate each other.
type seedKey struct {
	r  ids.RangeID
	to ids.ReplicaID
}

// Sender sends snapshots, a few at a time and at a limited rate. It is safe for concurrent use.
type Sender struct {
	env            Env
	transport      transport.Transport
	bytesPerSecond int64
	progress       progress

	mu struct {
		sync.Mutex
		jobs    []Job
		seeds   map[seedKey]bool // queued or in flight
		session uint64
		rate    diskio.Pacer
	}
	work sync.Cond
}

// NewSender returns a sender, which only queues jobs until Run is called.
func NewSender(env Env, t transport.Transport, bytesPerSecond int64) *Sender {
	s := &Sender{env: env, transport: t, bytesPerSecond: bytesPerSecond}
	s.mu.seeds = make(map[seedKey]bool)
	s.work.L = &s.mu.Mutex
	return s
}

// Run sends snapshots until the context ends.
func (s *Sender) Run(ctx context.Context) {
	var workers sync.WaitGroup
	for range sendersMax {
		workers.Go(func() {
			for job, session, ok := s.take(ctx); ok; job, session, ok = s.take(ctx) {
				s.finish(&job, s.send(ctx, &job, session))
			}
		})
	}
	<-ctx.Done()
	s.mu.Lock() // so that no worker is between its check of the context and its wait
	s.work.Broadcast()
	s.mu.Unlock()
	workers.Wait()
}

// Enqueue queues a job. It returns an error, and never calls Done, if the queue is full or has the same seed.
func (s *Sender) Enqueue(job Job) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.jobs) >= queueMax {
		return errors.New("too many snapshots are queued")
	}
	if key := (seedKey{job.Range, job.To}); job.From == 0 {
		if s.mu.seeds[key] {
			return errors.New("the seed is already queued")
		}
		s.mu.seeds[key] = true
	}
	s.mu.jobs = append(s.mu.jobs, job)
	s.work.Signal()
	return nil
}

// Transfers returns the snapshots in flight, by range.
func (s *Sender) Transfers() []Transfer { return s.progress.list() }

// take waits for the next job, and gives it a session number.
func (s *Sender) take(ctx context.Context) (job Job, session uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.jobs) == 0 && ctx.Err() == nil {
		s.work.Wait()
	}
	if ctx.Err() != nil {
		return Job{}, 0, false
	}
	job, s.mu.jobs[0] = s.mu.jobs[0], Job{}
	s.mu.jobs = s.mu.jobs[1:]
	s.mu.session++
	return job, s.mu.session, true
}

func (s *Sender) finish(job *Job, err error) {
	if err != nil {
		s.env.Logger.Info("failed to send a snapshot", zap.Uint64("range", uint64(job.Range)),
			zap.Stringer("to", job.Node), zap.Error(err))
	}
	s.env.count("sent", err)
	if job.From == 0 {
		s.mu.Lock()
		delete(s.mu.seeds, seedKey{job.Range, job.To})
		s.mu.Unlock()
	}
	if job.Done != nil {
		job.Done(err)
	}
}

// send streams one snapshot and waits for its result.
func (s *Sender) send(ctx context.Context, job *Job, session uint64) error {
	if err := errors.Join(job.Sound(), job.Wanted()); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	x, err := s.env.Engine.NewExport(job.Range)
	if err != nil {
		return err
	}
	defer x.Close()
	header := Header{From: job.From, To: job.To, Term: job.Term, State: x.State}
	if header.isSeed() {
		header.Term = x.State.Applied.Term
	}
	body, err := header.Encode()
	if err != nil {
		return err
	}
	if err := s.call(ctx, job.Node, Trailer{job.Range, session, Begin}.Append(body), callTimeout); err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	estimate, _ := s.env.Engine.SpanBytes(x.State.Descriptor.Span) // only for display
	s.progress.begin(session, job.Range, job.Node, estimate)
	err = s.stream(ctx, cancel, job.Node, Trailer{job.Range, session, Chunk}, x)
	s.progress.end(session, estimate, err == nil)
	if err != nil {
		return err
	}
	if err := job.Sound(); err != nil {
		return err
	}
	return s.call(ctx, job.Node, Trailer{job.Range, session, End}.Append(nil), endTimeout)
}

// stream sends the chunks, at most windowMax at a time, and returns when all have arrived.
func (s *Sender) stream(
	ctx context.Context, cancel context.CancelCauseFunc, node ids.NodeID, t Trailer, x *storage.Export,
) error {
	window := make(chan struct{}, windowMax)
	job := s.env.Engine.IO.Begin(diskio.Snapshot)
	err := x.Send(ctx, func(chunk []byte) error {
		if err := s.pace(ctx, job, len(chunk)); err != nil {
			return err
		}
		select {
		case window <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		s.env.Bytes.WithLabelValues("sent").Add(float64(len(chunk)))
		s.progress.add(t.Session, len(chunk))
		cctx, end := context.WithTimeout(ctx, callTimeout)
		s.transport.Go(cctx, node, transport.MethodSnapshot, t.Append(chunk), func(_ []byte, err error) {
			end()
			if err != nil {
				cancel(fmt.Errorf("chunk: %w", err))
			}
			<-window
		})
		return nil
	})
	for range windowMax { // when the window can be filled, no chunk is in flight
		window <- struct{}{}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (s *Sender) call(ctx context.Context, node ids.NodeID, payload []byte, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := transport.Call(ctx, s.transport, node, transport.MethodSnapshot, payload)
	return err
}

// pace waits until the disk's budget and the configured rate, which protects the network, allow n more bytes.
func (s *Sender) pace(ctx context.Context, job *diskio.Job, n int) error {
	s.mu.Lock()
	wait := s.mu.rate.Reserve(time.Now(), n, float64(s.bytesPerSecond))
	s.mu.Unlock()
	if wait > 0 && !clock.Sleep(ctx, wait) {
		return context.Cause(ctx)
	}
	return job.Pace(ctx, n)
}

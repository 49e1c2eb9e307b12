package snapshot

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// queueMax bounds the snapshots that wait to be sent. Raft requests a rejected one again.
	queueMax = 4096
	// callTimeout bounds one call of a snapshot. endTimeout bounds the last one, which waits for the ingest. Both
	// grow with the snapshot; see patience.
	callTimeout = 10 * time.Second
	endTimeout  = time.Minute
)

// Job is a snapshot to send.
type Job struct {
	Range    ids.RangeID
	From, To ids.ReplicaID // From is 0 for a seed
	Node     ids.NodeID    // of To
	Term     uint64        // of the leader
	// Bytes estimates the size before compression, or is 0.
	Bytes int64
	// Repair says that the range tolerates fewer failures until the snapshot has arrived. Other snapshots yield to it.
	Repair bool
	// ForQuorum says that the range commits nothing until then. The snapshot may use the receiver's reserve.
	ForQuorum bool
	// Flight is closed by the sender if the snapshot fails, and otherwise by the caller. If it is nil, the copy ends with
	// the snapshot.
	Flight *Flight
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
	env       Env
	transport transport.Transport
	progress  progress
	repairs   atomic.Int32 // that are streaming

	mu struct {
		sync.Mutex
		repairs, others queue
		seeds           map[seedKey]bool // queued or in flight
		session         uint64
		rate            diskio.Pacer
		bytesPerSecond  int64
	}
	work sync.Cond
}

// queue has the jobs of one priority.
type queue struct {
	jobs    []Job
	running int
}

func (s *Sender) queueOf(job *Job) *queue {
	if job.Repair {
		return &s.mu.repairs
	}
	return &s.mu.others
}

// nextLocked returns the queue whose first job may start, or nil.
func (s *Sender) nextLocked() *queue {
	switch repairs, others := &s.mu.repairs, &s.mu.others; {
	case len(repairs.jobs) > 0 && repairs.running < sendersMax:
		return repairs
	case len(others.jobs) > 0 && repairs.running+others.running < sendersMax:
		return others
	}
	return nil
}

// NewSender returns a sender, which only queues jobs until Run is called.
func NewSender(env Env, t transport.Transport, bytesPerSecond int64) *Sender {
	s := &Sender{env: env, transport: t}
	s.mu.bytesPerSecond = bytesPerSecond
	s.mu.seeds = make(map[seedKey]bool)
	s.work.L = &s.mu.Mutex
	return s
}

// SetRate changes the limit of all snapshots together, from their next chunks on.
func (s *Sender) SetRate(bytesPerSecond int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.bytesPerSecond = bytesPerSecond
}

// Run sends snapshots until the context ends.
func (s *Sender) Run(ctx context.Context) {
	var workers sync.WaitGroup
	for range 2 * sendersMax {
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
	q := s.queueOf(&job)
	if len(q.jobs) >= queueMax {
		return errors.New("too many snapshots are queued")
	}
	if key := (seedKey{job.Range, job.To}); job.From == 0 {
		if s.mu.seeds[key] {
			return errors.New("the seed is already queued")
		}
		s.mu.seeds[key] = true
	}
	q.jobs = append(q.jobs, job)
	s.work.Signal()
	return nil
}

// Transfers returns the copies in flight, by range.
func (s *Sender) Transfers() []Transfer { return s.progress.list() }

// take waits for the next job, and gives it a session number.
func (s *Sender) take(ctx context.Context) (job Job, session uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.nextLocked() == nil && ctx.Err() == nil {
		s.work.Wait()
	}
	if ctx.Err() != nil {
		return Job{}, 0, false
	}
	q := s.nextLocked()
	job, q.jobs[0] = q.jobs[0], Job{}
	q.jobs = q.jobs[1:]
	q.running++
	s.mu.session++
	return job, s.mu.session, true
}

func (s *Sender) finish(job *Job, err error) {
	if err != nil {
		s.env.Logger.Info("failed to send a snapshot", zap.Uint64("range", uint64(job.Range)),
			zap.Stringer("to", job.Node), zap.Error(err))
	}
	s.env.count("sent", err)
	s.mu.Lock()
	if job.From == 0 {
		delete(s.mu.seeds, seedKey{job.Range, job.To})
	}
	s.queueOf(job).running--
	s.work.Signal() // this worker takes one job, but the end of a repair may let two start
	s.mu.Unlock()
	if job.Done != nil {
		job.Done(err)
	}
}

// send streams one snapshot and waits for its result.
func (s *Sender) send(ctx context.Context, job *Job, session uint64) (err error) {
	own := job.Flight == nil
	if own {
		job.Flight = new(Flight)
	}
	defer func() {
		if own || err != nil {
			job.Flight.Close()
		}
	}()
	if job.Flight.closed.Load() {
		return errCancelled
	}
	if err := errors.Join(job.Sound(), job.Wanted()); err != nil {
		return err
	}
	x, err := s.env.Engine.NewExport(job.Range)
	if err != nil {
		return err
	}
	defer x.Close()
	wireBytes, diskBytes := s.Estimate(x.State.Descriptor.Span, job.Bytes)
	header := Header{From: job.From, To: job.To, Term: job.Term, State: x.State, Bytes: diskBytes, Repair: job.Repair, ForQuorum: job.ForQuorum}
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
	s.progress.begin(job.Flight, job.Range, job.Node, wireBytes)
	if err := s.stream(ctx, job, session, x.Send); err != nil {
		return err
	}
	job.Flight.unsent.Store(0)
	if err := job.Sound(); err != nil {
		return err
	}
	return s.call(ctx, job.Node, Trailer{job.Range, session, End}.Append(nil), patience(endTimeout, job.Flight.done.Load()))
}

func (s *Sender) call(ctx context.Context, node ids.NodeID, payload []byte, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := transport.Call(ctx, s.transport, node, transport.MethodSnapshot, payload)
	return err
}

package multiraft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

const (
	// sendQueueMax bounds the snapshots that wait to be sent. Raft requests a refused one again.
	sendQueueMax = 4096
	// callTimeout bounds one call of a snapshot. endTimeout bounds the last one, which waits for the ingest.
	callTimeout = 10 * time.Second
	endTimeout  = time.Minute
)

// snapshotSend is the group's record of a snapshot under way.
type snapshotSend struct {
	replica uint64
	index   uint64 // the snapshot has at least this index
}

// snapshotJob is a snapshot to send.
type snapshotJob struct {
	group *Group
	to    ids.ReplicaID
	node  ids.NodeID
	term  uint64
	seed  bool // sent by a candidate, not requested by raft
}

// snapshotSender sends snapshots, a few at once.
type snapshotSender struct {
	host  *Host
	under underWay
	mu    struct {
		sync.Mutex
		jobs    []snapshotJob
		seeds   map[snapshotJob]bool // queued or in flight
		session uint64
		next    time.Time // when the rate allows the next byte
		closed  bool
	}
	work sync.Cond
}

func newSnapshotSender(h *Host) *snapshotSender {
	s := &snapshotSender{host: h}
	s.mu.seeds = make(map[snapshotJob]bool)
	s.work.L = &s.mu.Mutex
	return s
}

func (s *snapshotSender) start() {
	for range sendersMax {
		s.host.loops.Go(s.run)
	}
}

func (s *snapshotSender) close() {
	s.mu.Lock()
	s.mu.closed = true
	s.mu.Unlock()
	s.work.Broadcast()
}

// enqueue queues the snapshot for a MsgSnap of raft, instead of sending the message. It runs in the group's
// turn.
func (s *snapshotSender) enqueue(g *Group, m *raftpb.Message) {
	job := snapshotJob{group: g, to: ids.ReplicaID(m.GetTo()), term: m.GetTerm(), node: g.nodeOf(ids.ReplicaID(m.GetTo()))}
	g.sending = append(g.sending, snapshotSend{m.GetTo(), m.GetSnapshot().GetMetadata().GetIndex()})
	s.mu.Lock()
	full := len(s.mu.jobs) >= sendQueueMax
	if !full && job.node != 0 {
		s.mu.jobs = append(s.mu.jobs, job)
	}
	s.mu.Unlock()
	if full || job.node == 0 {
		job.report(errors.New("cannot be sent now"))
		return
	}
	s.work.Signal()
}

func (j *snapshotJob) report(err error) {
	j.group.enqueue(command{kind: commandReport, replica: j.to, err: err})
}

func (s *snapshotSender) run() {
	for {
		s.mu.Lock()
		for len(s.mu.jobs) == 0 && !s.mu.closed {
			s.work.Wait()
		}
		if s.mu.closed {
			s.mu.Unlock()
			return
		}
		job := s.mu.jobs[0]
		s.mu.jobs[0] = snapshotJob{}
		s.mu.jobs = s.mu.jobs[1:]
		s.mu.session++
		session := s.mu.session
		s.mu.Unlock()

		err := s.send(&job, session)
		result := "ok"
		if err != nil {
			result = "failed"
			s.host.log.Info("snapshot was not taken", zap.Uint64("range", uint64(job.group.r)),
				zap.Stringer("to", job.node), zap.Error(err))
		}
		s.host.metrics.snapshots.WithLabelValues("sent", result).Inc()
		if job.seed {
			s.seedDone(job)
		} else {
			job.report(err)
		}
	}
}

// send streams one snapshot and waits for its outcome.
func (s *snapshotSender) send(job *snapshotJob, session uint64) error {
	g := job.group
	switch st := g.Status(); {
	case g.quarantined():
		return errQuarantined
	case job.seed && (st.Leader != 0 || g.removing.Load()):
		return errors.New("no longer a candidate")
	case !job.seed && (st.Role != Leader || st.Term != job.term || g.removing.Load()):
		return errors.New("no longer the leader")
	}
	ctx, cancel := context.WithCancelCause(s.host.ctx)
	defer cancel(nil)
	x, err := s.host.cfg.Engine.NewExport(g.r)
	if err != nil {
		return err
	}
	defer x.Close()
	header := snapshotHeader{from: g.replica, to: job.to, term: job.term, state: x.State}
	if job.seed {
		header.from, header.term = 0, x.State.Applied.Term
	}
	body, err := header.encode()
	if err != nil {
		return err
	}
	t := trailer{r: g.r, session: session, kind: snapshotBegin}
	if err := s.call(ctx, job.node, t.append(body), callTimeout); err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	estimate, _ := s.host.cfg.Engine.SpanBytes(x.State.Descriptor.Span) // it is only shown
	s.under.begin(session, g.r, job.node, estimate)
	t.kind = snapshotChunk
	err = s.stream(ctx, cancel, job.node, t, x)
	s.under.end(session, estimate, err == nil)
	if err != nil {
		return err
	}
	if g.quarantined() { // since the transfer began
		return errQuarantined
	}
	t.kind = snapshotEnd
	return s.call(ctx, job.node, t.append(nil), endTimeout)
}

var errQuarantined = errors.New("the replica is quarantined")

func (g *Group) quarantined() bool {
	q, ok := g.sm.(quarantiner)
	return ok && q.Quarantined()
}

// stream sends the chunks, at most windowMax at a time, and returns when all have arrived.
func (s *snapshotSender) stream(
	ctx context.Context, cancel context.CancelCauseFunc, node ids.NodeID, t trailer, x *storage.Export,
) error {
	window := make(chan struct{}, windowMax)
	err := x.Send(ctx, func(chunk []byte) error {
		if err := s.pace(ctx, len(chunk)); err != nil {
			return err
		}
		select {
		case window <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		s.host.metrics.snapshotBytes.WithLabelValues("sent").Add(float64(len(chunk)))
		s.under.add(t.session, len(chunk))
		cctx, end := context.WithTimeout(ctx, callTimeout)
		s.host.cfg.Transport.Go(cctx, node, transport.MethodSnapshot, t.append(chunk), func(_ []byte, err error) {
			end()
			if err != nil {
				cancel(fmt.Errorf("chunk: %w", err))
			}
			<-window
		})
		return nil
	})
	for range windowMax { // when the window can be filled, no chunk is under way
		window <- struct{}{}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (s *snapshotSender) call(ctx context.Context, node ids.NodeID, payload []byte, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := transport.Call(ctx, s.host.cfg.Transport, node, transport.MethodSnapshot, payload)
	return err
}

// pace waits until the node's rate allows n more bytes.
func (s *snapshotSender) pace(ctx context.Context, n int) error {
	cost := time.Duration(float64(n) / float64(s.host.cfg.SnapshotBytesPerSecond) * float64(time.Second))
	now := time.Now()
	s.mu.Lock()
	at := s.mu.next
	if at.Before(now) {
		at = now
	}
	s.mu.next = at.Add(cost)
	s.mu.Unlock()
	if wait := at.Sub(now); wait > 0 && !clock.Sleep(ctx, wait) {
		return context.Cause(ctx)
	}
	return nil
}

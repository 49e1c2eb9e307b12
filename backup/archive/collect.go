package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
)

// Nodes are the nodes that write the pieces.
type Nodes interface {
	// Writers returns the live nodes that may write the history of a range. The range's leader comes last, and is asked
	// only if the others fail.
	Writers(d *ids.Descriptor) []ids.NodeID
	// Write has a node call Archive.Write. The node may be this one.
	Write(ctx context.Context, node ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error)
}

// RefusedError is a node's permanent failure to write a piece, which a retry would not fix. Only its text is sent
// between nodes.
type RefusedError struct{ Reason string }

func (e *RefusedError) Error() string { return e.Reason }

// Refusal returns an error of Archive.Write as a *RefusedError, or nil if another try may succeed.
func Refusal(err error) *RefusedError {
	var gone *kvevent.CompactedError
	if errors.Is(err, ErrNotShared) || errors.As(err, &gone) {
		return &RefusedError{Reason: err.Error()}
	}
	return nil
}

// ErrOvertaken says that another node has finished the same backup.
var ErrOvertaken = errors.New("another node has finished this backup")

const (
	// writersMax bounds how many pieces are written at once, in the whole cluster, and perNode on one node.
	// Each takes a core for some time.
	writersMax = 32
	perNode    = 2
	// stuckAfter is how long nothing may succeed before a backup is given up.
	stuckAfter = 2 * time.Minute
	// unwritableAfter replaces stuckAfter once every writer has failed twice to write to the location.
	unwritableAfter = 10 * time.Second
	pauseMax        = 5 * time.Second
)

// pieceBytes is the size above which the keys of a range are divided into several pieces, counted as in the range's
// statistics. A piece is the unit of concurrency, of retries, of resumption, and of the shares of a restore.
var pieceBytes = threshold.New("archive.pieceBytes", 256<<20, 256)

// collect has nodes write the pieces that are missing.
func (r *run) collect(ctx context.Context) error {
	r.Pieces = disjoint(r.Pieces)
	c := collector{r: r, busy: make(map[ids.NodeID]int), last: time.Now(), noted: time.Now()}
	c.done = len(r.Pieces)
	for i := range r.Pieces {
		c.summaries.admit(&r.Pieces[i])
	}
	followers := map[ids.NodeID]bool{}
	for _, gap := range gaps(r.Pieces) {
		ds, err := r.o.Cluster.Locate(ctx, gap)
		if err != nil {
			return err
		}
		for _, d := range ds {
			writers := r.o.Nodes.Writers(d)
			c.backlog.add(writers, task{span: d.Span.Intersect(gap), desc: d, divisible: true})
			if len(writers) > 0 {
				followers[writers[0]] = true
				followers[writers[max(len(writers)-2, 0)]] = true
			}
		}
	}
	c.total = c.done + c.backlog.waiting
	c.tell()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.workersMax = min(perNode*max(len(followers), 1), writersMax)
	c.hire(ctx, cancel)
	c.wg.Wait()
	r.Pieces = disjoint(r.Pieces)
	return context.Cause(ctx)
}

// hire starts a worker for each waiting task, up to workersMax. The first error ends them all.
func (c *collector) hire(ctx context.Context, fail context.CancelCauseFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for range min(c.workersMax-c.workers, c.backlog.waiting) {
		c.workers++
		c.wg.Go(func() {
			for t, from := c.take(nil); from != nil; t, from = c.take(from) {
				if err := tasks.Protect(func() error { return c.write(ctx, t) }); err != nil {
					fail(err)
					return
				}
				c.hire(ctx, fail) // the task may have been divided
			}
		})
	}
}

// disjoint sorts pieces and removes those that overlap others. Two nodes may have made the same backup.
func disjoint(pieces []Piece) (out []Piece) {
	slices.SortFunc(pieces, func(a, b Piece) int { return bytes.Compare(a.Start, b.Start) })
	for _, p := range pieces {
		if n := len(out); n == 0 || bytes.Compare(out[n-1].End, p.Start) <= 0 {
			out = append(out, p)
		}
	}
	return out
}

// gaps returns the keys that sorted pieces lack.
func gaps(pieces []Piece) (out []ids.Span) {
	at := ids.UserSpace.Start
	for _, p := range pieces {
		if bytes.Compare(at, p.Start) < 0 {
			out = append(out, ids.Span{Start: at, End: p.Start})
		}
		at = p.End
	}
	if last := (ids.Span{Start: at, End: ids.UserSpace.End}); !last.Empty() {
		out = append(out, last)
	}
	return out
}

// task is a piece that has yet to be written. It covers keys that one range had when the backup began.
type task struct {
	span ids.Span
	desc *ids.Descriptor
	// divisible lets the writer respond with cuts instead of a piece. Only a node with a replica knows the sizes.
	divisible bool
}

// collector gives tasks to nodes.
type collector struct {
	r          *run
	workersMax int
	wg         sync.WaitGroup

	mu      sync.Mutex // guards all below, and r.Pieces
	backlog backlog
	workers int
	total   int
	busy    map[ids.NodeID]int // pieces that a node is writing
	done    int
	bytes   int64
	last    time.Time // when a piece was last completed
	noted   time.Time // when the list of pieces was last saved in the archive

	summaries summaryBudget
}

// take ends a worker's task from the previous queue, if any, and returns its next one. If from is nil, the worker must exit.
func (c *collector) take(previous *taskQueue) (t task, from *taskQueue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if previous != nil {
		previous.running--
	}
	t, from = c.backlog.take()
	if from == nil {
		c.workers--
	}
	return t, from
}

// pick returns the least busy of the nodes that have not failed yet, or 0. The last node is the last choice.
func (c *collector) pick(nodes []ids.NodeID, failed map[ids.NodeID]bool) (best ids.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, n := range nodes {
		last := i == len(nodes)-1
		if !failed[n] && (best == 0 || !last && c.busy[n] < c.busy[best]) {
			best = n
		}
	}
	c.busy[best]++
	return best
}

// write has a node write a piece, and then another node, until it succeeds.
func (c *collector) write(ctx context.Context, t task) error {
	r := c.r
	req := &pontoonpb.BackupWrite{
		Location: r.o.Location, Recipients: r.o.Recipients, Run: r.a.prefix + r.name,
		Start: t.span.Start, End: t.span.End, From: int64(r.Base), Floor: int64(r.Floor), To: int64(r.Revision),
	}
	if t.divisible {
		req.DivideAbove = int64(pieceBytes.Get())
	}
	failed := map[ids.NodeID]bool{}
	var err error = &ids.UnavailableError{Range: t.desc.ID, Reason: "no node with a replica is reachable"}
	unwritable := 0 // consecutive failures to write to the location
	for pause := 10 * time.Millisecond; ; {
		writers := r.o.Nodes.Writers(t.desc)
		node := c.pick(writers, failed)
		var answer *pontoonpb.BackupPiece
		if node != 0 { // if no node is left, err keeps the last error
			answer, err = r.o.Nodes.Write(ctx, node, req)
		}
		switch {
		case err != nil:
		case len(answer.Cuts) > 0:
			return c.divide(node, t, answer.Cuts)
		default:
			return c.add(ctx, node, r.pieceOf(req, answer))
		}
		patience := stuckAfter
		if !strings.Contains(err.Error(), putFailed) {
			unwritable = 0
		} else if unwritable++; unwritable > 2*(len(writers)+1) { // two rounds, each ending with node 0
			patience = unwritableAfter
		}
		if failed[node] = true; node == 0 { // all have failed
			clear(failed)
			if pause = min(2*pause, pauseMax); !clock.Sleep(ctx, pause) {
				return ctx.Err()
			}
		}
		if err := c.fail(ctx, node, err, patience); err != nil {
			return err
		}
	}
}

// divide replaces a task with its parts.
func (c *collector) divide(node ids.NodeID, t task, cuts [][]byte) error {
	var parts []task
	start := t.span.Start
	for _, end := range append(cuts, t.span.End) {
		span := ids.Span{Start: start, End: end}
		if span.Empty() || !t.divisible {
			return fmt.Errorf("node %v has sent an invalid cut for the keys from %s", node, ids.KeyString(t.span.Start))
		}
		parts, start = append(parts, task{span: span, desc: t.desc}), end
	}
	writers := c.r.o.Nodes.Writers(t.desc)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.busy[node]--
	c.backlog.add(writers, parts...)
	c.total += len(cuts)
	c.last = time.Now()
	c.tellLocked()
	return nil
}

// pieceOf describes the piece that a node has written.
func (r *run) pieceOf(req *pontoonpb.BackupWrite, answer *pontoonpb.BackupPiece) Piece {
	p := Piece{
		Start: req.Start, End: req.End, From: ids.Revision(answer.From),
		Name: answer.Name, Size: answer.Size, SHA256: answer.Sha256, Versions: answer.Versions,
		Summary: answer.Summary, OrderChecked: answer.OrderChecked, LastWrite: ids.Revision(answer.LastWrite),
	}
	if p.From == 0 {
		p.Floor = r.Floor
	}
	return p
}

// fail counts a failure. It returns the error that ends the backup, if any.
func (c *collector) fail(ctx context.Context, node ids.NodeID, err error, patience time.Duration) error {
	c.mu.Lock()
	c.busy[node]--
	since := time.Since(c.last)
	c.mu.Unlock()
	var refused *RefusedError
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.As(err, &refused), since > patience:
		if c.r.overtaken(ctx) {
			return ErrOvertaken
		}
		return err
	}
	if node != 0 {
		c.r.o.Logger.Info("failed to write a backup piece; retrying",
			zap.Stringer("node", node), zap.Error(err))
	}
	return nil
}

// overtaken reports whether the backup's progress file in unfinished/ is gone, as it is once another node has finished
// the backup. The nodes that write pieces cannot find it either.
func (r *run) overtaken(ctx context.Context) bool {
	return errors.Is(r.a.getJSON(ctx, r.name, &run{}), store.ErrNotFound)
}

// add records a completed piece. From time to time it saves the list of pieces, so that the backup can be resumed.
func (c *collector) add(ctx context.Context, node ids.NodeID, p Piece) error {
	c.mu.Lock()
	now := time.Now()
	c.busy[node]--
	c.done++
	c.bytes += p.Size
	c.last = now
	c.summaries.admit(&p)
	c.r.Pieces = append(c.r.Pieces, p)
	var note *run
	if now.Sub(c.noted) > noteEvery {
		c.noted = now
		copied := *c.r
		copied.Pieces = slices.Clone(c.r.Pieces)
		note = &copied
	}
	c.tellLocked()
	c.mu.Unlock()
	if note == nil {
		return nil
	}
	err := note.note(ctx)
	if err != nil && ctx.Err() == nil {
		c.r.o.Logger.Info("failed to record backup progress", zap.Error(err))
	}
	return nil
}

func (c *collector) tell() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tellLocked()
}

func (c *collector) tellLocked() {
	c.r.o.Progress(Progress{
		Revision: c.r.Revision, Base: c.r.Base, Done: c.done, Total: cmp.Or(c.total, 1), Bytes: c.bytes,
	})
}

package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	backupstore "github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// WriterConfig is what a Writer needs.
type WriterConfig struct {
	Self      ids.NodeID
	Name      string // this node's name, for error messages
	ClusterID uint64
	Cluster   archive.Cluster
	Archive   *archive.Archive // if it is set, it replaces every location
	Memory    *budget.Broker
	Logger    *zap.Logger
	// Cuts returns the keys that divide a span into parts of at most limit bytes.
	Cuts     func(ctx context.Context, span ids.Span, limit int64) ([][]byte, error)
	LeaderOf func(ids.RangeID) ids.NodeID
	Alive    func(ids.NodeID) bool // true for this node too
	// Call calls WriteHere on another node, and gives up after PieceTimeout.
	Call func(context.Context, ids.NodeID, *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error)
}

// Writer writes pieces, the files of a backup, on its own node, and asks the Writers of other nodes for theirs.
type Writer struct {
	cfg WriterConfig

	mu        sync.Mutex
	locations map[string]*openLocation // guarded by mu
}

// NewWriter returns the Writer of a node.
func NewWriter(cfg WriterConfig) *Writer {
	return &Writer{cfg: cfg, locations: map[string]*openLocation{}}
}

// openLocation is an open archive, with its connections and its share of the node. No location can take
// all of the node's capacity, so that a stalled one does not block the others.
type openLocation struct {
	archive *archive.Archive
	writing chan struct{} // a semaphore for the pieces that hold memory
	pieces  int           // guarded by Writer.mu: pieces that are being written, or wait for it
	used    time.Time     // guarded by Writer.mu
}

const (
	// piecesMax is how many pieces a node accepts at once for a location. The coordinator (Keeper) asks for two,
	// which leaves room for those of a deposed one.
	piecesMax = 4
	// locationsMax is how many locations a node keeps open. It is more than a keeper uses at once.
	locationsMax = 32
	// pieceBytes is the memory that a piece takes: two parts of an upload.
	pieceBytes = 32 << 20
	// PieceTimeout ends a piece that the node was asked for, if the store hangs.
	PieceTimeout = time.Hour
)

// Open returns the archive at a location.
func (w *Writer) Open(location string) (*archive.Archive, error) {
	l, err := w.enter(location, 0)
	if err != nil {
		return nil, err
	}
	return l.archive, nil
}

// enter opens a location if necessary, and counts some pieces for it.
func (w *Writer) enter(location string, pieces int) (*openLocation, error) {
	// Opening may read CA certificates, so it is not done under the lock.
	w.mu.Lock()
	l := w.locations[location]
	w.mu.Unlock()
	if l == nil {
		_, share := w.pieceMemory()
		l = &openLocation{archive: w.cfg.Archive, writing: make(chan struct{}, share)}
		if l.archive == nil {
			var err error
			if l.archive, err = archive.Open(location); err != nil {
				return nil, err
			}
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if known := w.locations[location]; known != nil {
		l = known
	} else if len(w.locations) >= locationsMax && !w.evictLocked() {
		return nil, &ids.UnavailableError{Reason: "writing backups to too many locations"}
	}
	if l.pieces+pieces > piecesMax {
		return nil, &ids.UnavailableError{Reason: "writing other pieces of backups"}
	}
	w.locations[location] = l
	l.pieces += pieces
	l.used = time.Now()
	return l, nil
}

// evictLocked forgets the least recently used idle location, and reports whether there was one.
func (w *Writer) evictLocked() (found bool) {
	oldest := ""
	for name, l := range w.locations {
		if l.pieces == 0 && (!found || l.used.Before(w.locations[oldest].used)) {
			oldest, found = name, true
		}
	}
	if found {
		delete(w.locations, oldest)
	}
	return found
}

// pieceMemory returns the memory for a piece, and how many pieces fit into a location's share: half of what
// backups may have.
func (w *Writer) pieceMemory() (bytes int64, pieces int) {
	half := w.cfg.Memory.Most(budget.Backups) / 2
	return min(pieceBytes, half), int(min(max(half/pieceBytes, 1), piecesMax))
}

// WriteHere writes a piece on this node, or returns where to divide it. A panic fails the backup.
func (w *Writer) WriteHere(ctx context.Context, t *pontoonpb.BackupWrite) (p *pontoonpb.BackupPiece, err error) {
	l, err := w.enter(t.Location, 1)
	if err != nil {
		return nil, err
	}
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		l.pieces--
	}()
	ctx, cancel := context.WithTimeout(ctx, PieceTimeout)
	defer cancel()
	select {
	case l.writing <- struct{}{}:
		defer func() { <-l.writing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	bytes, _ := w.pieceMemory()
	g, err := w.cfg.Memory.Take(ctx, budget.Backups, budget.Flow{}, bytes)
	if err != nil {
		return nil, err
	}
	defer g.Done()
	err = tasks.Protect(func() (err error) { p, err = w.divideOrWrite(ctx, l.archive, t); return err })
	if panicked := (*tasks.PanicError)(nil); errors.As(err, &panicked) {
		w.cfg.Logger.Error("failed to write a backup piece", zap.Error(err), tasks.Stack(err))
		return nil, status.Errorf(codes.FailedPrecondition, "%s: %v", w.cfg.Name, err)
	}
	if refused := archive.Refusal(err); refused != nil {
		return nil, status.Error(codes.FailedPrecondition, refused.Reason)
	}
	if path := (*fs.PathError)(nil); errors.Is(err, backupstore.ErrStalled) || errors.As(err, &path) {
		err = fmt.Errorf("on %s: %w", w.cfg.Name, err) // the mount may be broken on this node only
	}
	return p, err
}

func (w *Writer) divideOrWrite(ctx context.Context, to *archive.Archive, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	if t.DivideAbove > 0 {
		cuts, err := w.cfg.Cuts(ctx, ids.Span{Start: t.Start, End: t.End}, t.DivideAbove)
		if err != nil || len(cuts) > 0 {
			return &pontoonpb.BackupPiece{Cuts: cuts}, err
		}
	}
	return to.Write(ctx, w.cfg.Cluster, w.cfg.Logger, t)
}

// Writers implements archive.Nodes.
func (w *Writer) Writers(d *ids.Descriptor) (out []ids.NodeID) {
	leader := w.cfg.LeaderOf(d.ID)
	for _, r := range d.Replicas {
		if w.cfg.Alive(r.Node) && !r.Learner && r.Node != leader {
			out = append(out, r.Node)
		}
	}
	if leader != 0 && w.cfg.Alive(leader) {
		out = append(out, leader)
	}
	return out
}

// Write implements archive.Nodes.
func (w *Writer) Write(
	ctx context.Context, node ids.NodeID, t *pontoonpb.BackupWrite,
) (p *pontoonpb.BackupPiece, err error) {
	if node == w.cfg.Self {
		p, err = w.WriteHere(ctx, t)
	} else {
		p, err = w.cfg.Call(ctx, node, t)
	}
	if status.Code(err) == codes.FailedPrecondition {
		return nil, &archive.RefusedError{Reason: status.Convert(err).Message()}
	}
	return p, err
}

// CheckOwner returns an error unless this cluster may take over the backups at a location.
func (w *Writer) CheckOwner(ctx context.Context, location string, disks []uint64, settings map[string][]byte) error {
	if filepath.IsAbs(location) && w.cfg.Archive == nil { // an empty prefix of a bucket is unused, but a directory may be unmounted
		if ok, err := backupstore.Exists(ctx, location); !ok {
			return cmp.Or(err, fmt.Errorf("it does not exist on %s", w.cfg.Name))
		}
	}
	to, err := w.Open(location)
	if err != nil {
		return err
	}
	return to.CheckOwner(ctx, w.cfg.ClusterID, disks, settings)
}

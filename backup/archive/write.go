package archive

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/internal/order"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Cluster is what backups need of the cluster. Errors are as in backup.Cluster.
type Cluster interface {
	backup.Cluster
	// Versions is History without the versions at or below from. Its error is a *kvevent.CompactedError if a
	// compaction has removed any of the others.
	Versions(ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64,
		fn func(*kvevent.Event) bool) error
	// MoveHold begins or renews a hold and raises it to a revision. From its return on, the hold keeps only
	// what an increment from that revision needs.
	MoveHold(ctx context.Context, id uint64, to ids.Revision, ttl time.Duration, note string) error
}

// increments adapts a Cluster for incremental backups: its History returns only the versions above the floor.
type increments struct{ Cluster }

func (c increments) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64,
	fn func(*kvevent.Event) bool,
) error {
	return c.Versions(ctx, d, span, floor, to, index, fn)
}

// ErrNotShared says that a node does not see what another one has put into the archive.
var ErrNotShared = errors.New("the nodes do not share the directory: mount the same " +
	"file system on every node, or use an S3-compatible store")

// Write writes the piece of a backup that this node was asked for, and reads it back. If the history since the last
// backup has been removed, the piece has the whole remaining history instead, and the response says so.
func (a *Archive) Write(
	ctx context.Context, cl Cluster, log *zap.Logger, t *pontoonpb.BackupWrite,
) (*pontoonpb.BackupPiece, error) {
	run := a.open(ctx, t.Run)
	if _, err := run.Read(make([]byte, 1)); errors.Is(err, store.ErrNotFound) {
		return nil, ErrNotShared
	} else if err != nil {
		return nil, err
	}
	if err := run.Close(); err != nil {
		return nil, err
	}
	if strings.HasPrefix(t.Run, incompleteDir) {
		a = a.Incomplete()
	}
	p, err := a.write(ctx, cl, log, t)
	var gone *kvevent.CompactedError
	if t.From > 0 && errors.As(err, &gone) {
		whole := proto.Clone(t).(*pontoonpb.BackupWrite)
		whole.From = 0
		p, err = a.write(ctx, cl, log, whole)
	}
	return p, err
}

func (a *Archive) write(
	ctx context.Context, cl Cluster, log *zap.Logger, t *pontoonpb.BackupWrite,
) (_ *pontoonpb.BackupPiece, err error) {
	recipients, err := ParseRecipients(t.Recipients)
	if err != nil {
		return nil, err
	}
	span := ids.Span{Start: t.Start, End: t.End}
	floor := ids.Revision(t.Floor)
	var history backup.Cluster = cl
	if t.From > 0 {
		history, floor = increments{cl}, ids.Revision(t.From)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var up *upload
	var events *encoder
	var startErr error // of newEncoder
	var lastWrite ids.Revision
	sum := summarizer{base: ids.Revision(t.From), leases: map[int64]attachment{}}
	checker := order.Checker{Span: span, From: ids.Revision(t.From), To: ids.Revision(t.To)}
	err = backup.ReadSpan(ctx, history, log, span, floor, ids.Revision(t.To), func(ev *kvevent.Event) error {
		if err := checker.Add(ev); err != nil {
			return fmt.Errorf("failed to read a consistent history: %w", err)
		}
		if up == nil { // most ranges do not change between two backups
			up = a.upload(ctx, pieceName(t, len(recipients) > 0))
			events, startErr = newEncoder(up, recipients)
		}
		if startErr != nil {
			return startErr
		}
		sum.add(ev)
		lastWrite = max(lastWrite, ev.Rev)
		return events.add(ev)
	})
	if up == nil {
		return &pontoonpb.BackupPiece{From: t.From, OrderChecked: true}, err
	}
	if err == nil {
		err = events.close()
	}
	if err = up.finish(err); err == nil {
		err = a.readBack(ctx, up)
	}
	if err != nil {
		return nil, err // events is nil if the encoder failed to start
	}
	return &pontoonpb.BackupPiece{
		From: t.From, Name: up.name, Size: up.size, Sha256: up.sum.Sum(nil), Versions: events.versions,
		Summary: sum.encode(), OrderChecked: true, LastWrite: int64(lastWrite),
	}, nil
}

// pieceName returns a name that no other piece has. Two nodes may write the same keys at the same revision: the content
// can then differ, because the compaction floor may have risen in between.
func pieceName(t *pontoonpb.BackupWrite, sealed bool) string {
	if sealed { // the hash of the span would confirm a guessed key
		return fmt.Sprintf("%s%016x.zst%s", pieceDir(t.From, t.To), rand.Uint64(), sealedExt)
	}
	prefix := piecePrefix(ids.Span{Start: t.Start, End: t.End}, ids.Revision(t.From), ids.Revision(t.To))
	return fmt.Sprintf("%s%016x.zst", prefix, rand.Uint64())
}

// piecePrefix is the part of a piece's name that follows from its keys and revisions.
func piecePrefix(span ids.Span, from, to ids.Revision) string {
	return pieceDir(from, to) + shortHash(fmt.Sprintf("%x-%x", span.Start, span.End)) + "-"
}

const sealedExt = ".age"

// encrypted reports whether a piece is encrypted.
func encrypted(name string) bool { return strings.HasSuffix(name, sealedExt) }

func pieceDir[T ~int64](from, to T) string { return fmt.Sprintf("%s%d-%d/", dataDir, from, to) }

// putFailed starts the error of a failed upload. The node that makes the backup matches on it, because only
// the text of an error travels between nodes.
const putFailed = "failed to write to the backup location"

// upload writes an object while its content is being made.
type upload struct {
	name string
	sum  hash.Hash // of what was written
	size int64
	pipe *io.PipeWriter
	done chan error // gets the result of Put
}

// upload begins an object. The caller calls finish in any case.
func (a *Archive) upload(ctx context.Context, name string) *upload {
	r, w := io.Pipe()
	u := &upload{name: name, sum: sha256.New(), pipe: w, done: make(chan error, 1)}
	go func() {
		err := tasks.Protect(func() error { return a.store.Put(ctx, name, r) })
		if err != nil {
			err = fmt.Errorf("%s: %w", putFailed, err)
		}
		_ = r.CloseWithError(err) // the writer ends, too
		u.done <- err
	}()
	return u
}

// Write implements io.Writer.
func (u *upload) Write(p []byte) (int, error) {
	n, err := u.pipe.Write(p)
	u.size += int64(n)
	_, _ = u.sum.Write(p[:n]) // never fails
	return n, err
}

// finish waits until the file is written. If err is not nil, it aborts the upload.
func (u *upload) finish(err error) error {
	_ = u.pipe.CloseWithError(err) // nil: the end of the object
	if put := <-u.done; err == nil {
		return put
	}
	return err
}

// readBack compares an object with what was written. Some stores accept half of an upload.
func (a *Archive) readBack(ctx context.Context, u *upload) error {
	sum := sha256.New()
	n, err := io.Copy(sum, a.open(ctx, u.name))
	if err != nil {
		return err
	}
	if n != u.size || string(sum.Sum(nil)) != string(u.sum.Sum(nil)) {
		_ = a.store.Delete(ctx, u.name) // if this fails, the next prune deletes it
		return &DamagedError{
			Object: u.name, Cause: fmt.Errorf("wrote %d bytes, but read back %d different bytes", u.size, n),
		}
	}
	return nil
}

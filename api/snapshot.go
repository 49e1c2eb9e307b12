package api

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Backup reads the whole cluster at one revision; see backup.Service.
type Backup interface {
	Snapshot(ctx context.Context, o backup.Options, use func(*backup.Snapshot) error) error
	Hash(ctx context.Context, at ids.Revision) (backup.Hash, error)
}

const (
	// snapshotMessage is how much of a file one message has.
	snapshotMessage = 256 << 10
	// exportMessage is the same for a tenant. Larger ones would hold memory of the operator's backups until the tenant reads them.
	exportMessage = sendbuf.CountedBytes / 2
	// snapshotWait is the time between messages while a snapshot is made, so that no proxy closes the
	// connection.
	snapshotWait = 5 * time.Second
	// progressEvery is the same for clients that show how far a snapshot is.
	progressEvery = 200 * time.Millisecond
	// A tenant's download is aborted once it is exportLagMax behind a rate of exportRateMin bytes per second, because other
	// tenants wait for it.
	exportRateMin = 1 << 20
	exportLagMax  = 30 * time.Second
)

// Snapshot implements etcdserverpb.MaintenanceServer.
func (s *maintenanceServer) Snapshot(_ *pb.SnapshotRequest, stream pb.Maintenance_SnapshotServer) error {
	message := func(remaining int64, blob []byte) error {
		return stream.Send(&pb.SnapshotResponse{
			RemainingBytes: uint64(remaining), Blob: blob, Version: etcdfile.StorageVersion,
		})
	}
	ctx := stream.Context()
	if err := s.svc.guard.Checked(ctx); err != nil {
		return err
	}
	if caller := guard.CallerOf(ctx); caller.Tenant != nil {
		return sendExport(ctx, exports{s.svc.backup, s.svc}, caller.Tenant, message)
	} else if !caller.Root {
		return rpctypes.ErrGRPCPermissionDenied
	}
	waiting := repeat(ctx, snapshotWait, func() error { return message(0, nil) })
	defer waiting.stop()
	// As in etcd, a member without quorum saves what it has: disaster recovery begins with that.
	err := s.svc.backup.Snapshot(ctx, backup.Options{AllowStale: true}, func(snap *backup.Snapshot) error {
		waiting.stop()
		remaining := snap.Size
		return sendFile(snap, 0, snapshotMessage, func(b []byte) error {
			remaining -= int64(len(b))
			return message(remaining, b)
		})
	})
	if err != nil {
		return router.ReadError(ctx, err)
	}
	return nil
}

var errSlowExport = status.Error(codes.ResourceExhausted,
	"pontoon: the snapshot was downloaded at less than 1 MiB/s: use a faster connection, or ask the operator to export the tenant")

// sendExport sends a tenant its own snapshot. A blocked send cannot be interrupted, so another goroutine holds the slot for
// exports, and releases it if the client is too slow.
func sendExport(ctx context.Context, b Backup, t *pontoonpb.AuthTenant, send func(remaining int64, blob []byte) error) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	parts, done := make(chan exportPart), make(chan error, 1)
	wg.Go(func() {
		done <- tasks.Protect(func() error {
			return b.Snapshot(ctx, backup.Options{Tenant: t}, func(snap *backup.Snapshot) error {
				return sendFile(snap, 0, exportMessage, offerParts(ctx, parts, snap.Size))
			})
		})
	})
	ticker := time.NewTicker(snapshotWait)
	defer ticker.Stop()
	for idle := ticker.C; ; {
		var p exportPart
		select {
		case p = <-parts:
			idle = nil
		case <-idle:
		case err := <-done:
			if err != nil {
				return router.ReadError(ctx, err)
			}
			return nil
		}
		if err := send(p.remaining, p.blob); err != nil {
			return err
		}
	}
}

type exportPart struct {
	remaining int64
	blob      []byte
}

// offerParts returns a function that passes on the parts of a file, and fails if they are taken too slowly.
func offerParts(ctx context.Context, parts chan<- exportPart, remaining int64) func([]byte) error {
	var lag time.Duration
	return func(blob []byte) error {
		remaining -= int64(len(blob))
		began := time.Now()
		select {
		case parts <- exportPart{remaining, blob}:
			lag = max(lag+time.Since(began)-time.Duration(len(blob))*time.Second/exportRateMin, 0)
			return nil
		case <-time.After(exportLagMax - lag):
			return errSlowExport
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Hash implements etcdserverpb.MaintenanceServer.
func (s *maintenanceServer) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	resp := &pb.HashResponse{}
	err := s.svc.backup.Snapshot(ctx, backup.Options{}, func(snap *backup.Snapshot) (err error) {
		resp.Header = s.svc.headerFrom(int64(snap.Revision))
		resp.Hash, err = snap.Hash()
		return err
	})
	if err != nil {
		return nil, router.ReadError(ctx, err)
	}
	return resp, nil
}

// HashKV implements etcdserverpb.MaintenanceServer.
func (s *maintenanceServer) HashKV(ctx context.Context, r *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	h, err := s.svc.backup.Hash(ctx, ids.Revision(r.Revision))
	if err != nil {
		return nil, router.ReadError(ctx, err)
	}
	resp := &pb.HashKVResponse{
		Header: s.svc.headerFrom(int64(h.Revision)), Hash: h.Sum, CompactRevision: int64(h.Floor),
		HashRevision: int64(h.Revision),
	}
	if h.Floor == 0 {
		resp.CompactRevision = -1 // as etcd says it if nothing was compacted
	}
	return resp, nil
}

// SnapshotSave implements pontoonpb.AdminServer.
func (s *adminServer) SnapshotSave(
	r *pontoonpb.SnapshotSaveRequest, stream pontoonpb.Admin_SnapshotSaveServer,
) error {
	if r.Offset < 0 || r.BytesPerSecond < 0 || r.Offset > 0 && r.Resume == 0 {
		return status.Error(codes.InvalidArgument, "pontoon: an offset is valid only when resuming a snapshot")
	}
	if r.Namespace && len(r.Prefix) == 0 {
		return status.Error(codes.InvalidArgument, "pontoon: invalid namespace: expected a prefix")
	}
	ctx := stream.Context()
	read := make(chan int64, 1)
	waiting := repeat(ctx, progressEvery, func() error {
		select {
		case n := <-read:
			return stream.Send(&pontoonpb.SnapshotSaveResponse{ReadBytes: n})
		default:
			return stream.Send(&pontoonpb.SnapshotSaveResponse{})
		}
	})
	defer waiting.stop()
	o := backup.Options{Resume: r.Resume, Keep: true, AllowStale: r.AllowStale, Progress: func(n int64) {
		select {
		case read <- n:
		default:
		}
	}}
	o.Scope = backup.Scope{Prefix: string(r.Prefix), Namespace: r.Namespace}
	err := exports{s.svc.backup, s.svc}.Snapshot(ctx, o, func(snap *backup.Snapshot) error {
		waiting.stop()
		err := stream.Send(&pontoonpb.SnapshotSaveResponse{
			Id: snap.ID, Revision: int64(snap.Revision), Size: snap.Size, Contents: snap.Contents,
		})
		if err != nil {
			return err
		}
		begun, sent := time.Now(), int64(0)
		return sendFile(snap, r.Offset, snapshotMessage, func(b []byte) error {
			if sent += int64(len(b)); r.BytesPerSecond > 0 {
				due := time.Duration(float64(sent) / float64(r.BytesPerSecond) * float64(time.Second))
				if !clock.Sleep(ctx, due-time.Since(begun)) {
					return ctx.Err()
				}
			}
			return stream.Send(&pontoonpb.SnapshotSaveResponse{Data: b})
		})
	})
	if err != nil {
		return router.ReadError(ctx, err)
	}
	return nil
}

// sendFile sends a snapshot's file from an offset on.
func sendFile(snap *backup.Snapshot, offset int64, messageBytes int, send func([]byte) error) error {
	c := &chunks{skip: offset, size: messageBytes, send: send}
	if _, err := snap.WriteTo(c); err != nil {
		return err
	}
	return c.flush()
}

// repeater calls a function again and again while something else is waited for.
type repeater struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func repeat(ctx context.Context, every time.Duration, f func() error) *repeater {
	ctx, cancel := context.WithCancel(ctx)
	r := &repeater{cancel: cancel}
	r.wg.Go(func() {
		for clock.Sleep(ctx, every) && f() == nil {
		}
	})
	return r
}

// stop returns when no call is under way and none follows. It may be called again.
func (r *repeater) stop() {
	r.cancel()
	r.wg.Wait()
}

// chunks cuts a file into messages. The receiver of send keeps the bytes.
type chunks struct {
	skip int64 // bytes that the client has already
	size int
	buf  []byte
	send func([]byte) error
}

var _ io.Writer = (*chunks)(nil)

func (c *chunks) Write(p []byte) (int, error) {
	n := len(p)
	drop := min(c.skip, int64(n))
	c.skip, p = c.skip-drop, p[drop:]
	for len(p) > 0 {
		if c.buf == nil {
			c.buf = make([]byte, 0, c.size)
		}
		k := min(len(p), c.size-len(c.buf))
		c.buf, p = append(c.buf, p[:k]...), p[k:]
		if len(c.buf) == c.size {
			if err := c.flush(); err != nil {
				return 0, err
			}
		}
	}
	return n, nil
}

func (c *chunks) flush() error {
	b := c.buf
	if c.buf = nil; len(b) == 0 {
		return nil
	}
	return c.send(b)
}

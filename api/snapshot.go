package api

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/clock"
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
	// Contended reports whether a snapshot that is not a tenant's own is waiting for a download to end.
	Contended() bool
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
)

// Snapshot implements etcdserverpb.MaintenanceServer.
func (s *maintenanceServer) Snapshot(_ *pb.SnapshotRequest, stream pb.Maintenance_SnapshotServer) error {
	ctx, abort := context.WithCancel(stream.Context())
	defer abort()
	if err := s.svc.guard.Checked(ctx); err != nil {
		return err
	}
	message := func(remaining int64, blob []byte) *pb.SnapshotResponse {
		return &pb.SnapshotResponse{RemainingBytes: uint64(remaining), Blob: blob, Version: etcdfile.StorageVersion}
	}
	d := download[*pb.SnapshotResponse]{send: stream.Send, keepAliveEvery: snapshotWait}
	d.keepAlive = func() *pb.SnapshotResponse { return message(0, nil) }

	options := backup.Options{Abort: abort}
	var messageBytes int
	switch caller := guard.CallerOf(ctx); {
	case caller.Tenant != nil:
		options.Tenant = caller.Tenant
		messageBytes = exportMessage
		d.limit = limitLag()
	case caller.Root:
		options.AllowStale = true // as in etcd, a member without quorum saves what it has: disaster recovery begins with that
		messageBytes = snapshotMessage
		d.limit = limitStalls(s.svc.backup.Contended)
	default:
		return rpctypes.ErrGRPCPermissionDenied
	}
	err := d.run(ctx, func(ctx context.Context, offer offerFunc[*pb.SnapshotResponse]) error {
		return exports{s.svc.backup, s.svc}.Snapshot(ctx, options, func(snap *backup.Snapshot) error {
			remaining := snap.Size
			return sendFile(snap, 0, messageBytes, func(blob []byte) error {
				remaining -= int64(len(blob))
				return offer(message(remaining, blob), len(blob))
			})
		})
	})
	if err == nil && options.Tenant == nil {
		s.svc.admin.NoteSnapshot(ctx)
	}
	return err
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
	ctx, abort := context.WithCancel(stream.Context())
	defer abort()
	// Each of these is reported once.
	var read atomic.Int64
	var waiting atomic.Pointer[string]
	d := download[*pontoonpb.SnapshotSaveResponse]{
		send: stream.Send, keepAliveEvery: progressEvery, limit: limitStalls(s.svc.backup.Contended),
	}
	d.keepAlive = func() *pontoonpb.SnapshotSaveResponse {
		m := &pontoonpb.SnapshotSaveResponse{ReadBytes: read.Swap(0)}
		if reason := waiting.Swap(nil); reason != nil {
			m.Waiting = *reason
		}
		return m
	}
	o := backup.Options{Resume: r.Resume, Keep: true, AllowStale: r.AllowStale, Progress: read.Store, Abort: abort}
	o.Waiting = func(reason string) { waiting.Store(&reason) }
	o.Scope = backup.Scope{Prefix: string(r.Prefix), Namespace: r.Namespace}
	err := d.run(ctx, func(ctx context.Context, offer offerFunc[*pontoonpb.SnapshotSaveResponse]) error {
		return exports{s.svc.backup, s.svc}.Snapshot(ctx, o, func(snap *backup.Snapshot) error {
			description := &pontoonpb.SnapshotSaveResponse{
				Id: snap.ID, Revision: int64(snap.Revision), Size: snap.Size, Contents: snap.Contents,
			}
			if err := offer(description, 0); err != nil {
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
				return offer(&pontoonpb.SnapshotSaveResponse{Data: b}, len(b))
			})
		})
	})
	if err == nil && len(r.Prefix) == 0 {
		s.svc.admin.NoteSnapshot(ctx)
	}
	return err
}

// sendFile sends a snapshot's file from an offset on.
func sendFile(snap *backup.Snapshot, offset int64, messageBytes int, send func([]byte) error) error {
	c := &chunks{skip: offset, size: messageBytes, send: send}
	if _, err := snap.WriteTo(c); err != nil {
		return err
	}
	return c.flush()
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

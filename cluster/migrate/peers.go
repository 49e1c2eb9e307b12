package migrate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
)

const (
	// chunkBytes is about the size of a message of Fetch. messageMax allows for a header with millions of leases.
	chunkBytes = 1 << 20
	messageMax = 512 << 20
	// pingEvery bounds how long a dead peer holds up a transfer.
	pingEvery = 10 * time.Second
)

// server implements the Migration service, first during the migration and then in the running node.
type server struct {
	pontoonpb.UnimplementedMigrationServer
	chosen atomic.Pointer[state]

	// During the migration:
	migrating bool
	read      atomic.Pointer[files] // nil while the member reads them

	// Afterwards:
	paths   etcddir.Paths
	admit   func(member uint64) error
	sending chan struct{} // one transfer at a time
}

// files is the result of reading a member's directory.
type files struct {
	// own is the member's state. If the directory is unreadable, it has only what is known of the member's identity.
	own        *state
	dir        *etcddir.Dir   // nil if the directory is unreadable
	unreadable *etcddir.Error // set if dir is nil
}

// Serve registers the service of a running node, for members that start later. chosen is the state that the
// node has migrated, or nil. admit rejects members that have already run on Pontoon: they have voted, so they
// must not start over.
func Serve(r grpc.ServiceRegistrar, chosen *pontoonpb.EtcdState, paths etcddir.Paths, admit func(member uint64) error) {
	s := &server{paths: paths, admit: admit, sending: make(chan struct{}, 1)}
	s.chosen.Store(chosen)
	pontoonpb.RegisterMigrationServer(r, s)
}

func (s *server) check(cluster, caller uint64) error {
	if s.migrating {
		if f := s.read.Load(); f != nil && f.own.ClusterId != 0 && cluster != 0 && cluster != f.own.ClusterId {
			return status.Errorf(codes.FailedPrecondition, "pontoon: it belongs to etcd cluster %x, not %x; "+
				"restore all members with the same --initial-cluster and token", f.own.ClusterId, cluster)
		}
		return nil
	}
	chosen := s.chosen.Load()
	if chosen == nil || cluster != chosen.ClusterId || s.admit(caller) != nil {
		return status.Error(codes.FailedPrecondition, "pontoon: it already runs Pontoon; to restore the cluster, "+
			"restore every member; to rejoin it instead, move this member's member/ away, "+
			"and bring its Pontoon data back or replace it")
	}
	return nil
}

// Offer implements pontoonpb.MigrationServer.
func (s *server) Offer(_ context.Context, r *pontoonpb.OfferRequest) (*pontoonpb.OfferResponse, error) {
	f := s.read.Load() // before check, so that an offer never goes to another cluster
	if err := s.check(r.GetClusterId(), r.GetMemberId()); err != nil {
		return nil, err
	}
	resp := &pontoonpb.OfferResponse{Chosen: s.chosen.Load()}
	switch {
	case !s.migrating:
	case f == nil:
		resp.Reading = true
	case f.unreadable != nil:
		resp.Unreadable = strings.ToValidUTF8(f.unreadable.Error(), "?")
	default:
		resp.Own = f.own
	}
	return resp, nil
}

// Fetch implements pontoonpb.MigrationServer.
func (s *server) Fetch(r *pontoonpb.FetchRequest, stream pontoonpb.Migration_FetchServer) (err error) {
	if err := s.check(r.GetClusterId(), r.GetMemberId()); err != nil {
		return err
	}
	ctx := stream.Context()
	var dir *etcddir.Dir
	if s.migrating {
		f := s.read.Load()
		if f == nil || f.dir == nil {
			return status.Error(codes.NotFound, "pontoon: it has not read its etcd files")
		}
		dir = f.dir
	} else {
		if find(s.chosen.Load(), r.GetMemberId()) == nil {
			return status.Error(codes.PermissionDenied, "pontoon: the caller was not a member of the etcd cluster")
		}
		select {
		case s.sending <- struct{}{}:
			defer func() { <-s.sending }()
		case <-ctx.Done():
			return ctx.Err()
		}
		if dir, err = etcddir.Open(ctx, s.paths, nil); err != nil {
			return status.Error(codes.NotFound, "pontoon: its etcd files are gone or unreadable")
		}
		defer dir.Close()
	}
	if h := dir.Header(); !bytes.Equal(h.ID[:], r.GetDigest()) {
		return status.Error(codes.NotFound, "pontoon: its etcd files have another state")
	}
	return send(dir, stream)
}

func send(dir *etcddir.Dir, stream pontoonpb.Migration_FetchServer) error {
	header, err := json.Marshal(dir.Header())
	if err == nil {
		err = stream.Send(&pontoonpb.FetchResponse{Header: header})
	}
	if err != nil {
		return err
	}
	chunk, size := &pontoonpb.FetchResponse{}, 0
	err = dir.Versions(stream.Context(), func(v *restore.Version) error {
		chunk.Versions = append(chunk.Versions, &pontoonpb.EtcdVersion{
			Key: bytes.Clone(v.Key), Value: bytes.Clone(v.Value), ModRevision: int64(v.Mod), Op: v.Op,
			Tombstone: v.Tombstone, CreateRevision: int64(v.Create), Version: v.Version.Version, Lease: v.Lease,
		})
		if size += len(v.Key) + len(v.Value) + 32; size < chunkBytes {
			return nil
		}
		full := chunk
		chunk, size = &pontoonpb.FetchResponse{}, 0
		return stream.Send(full)
	})
	if err != nil {
		return err
	}
	return stream.Send(chunk)
}

// Introduce implements pontoonpb.DoorServer, so that peers which are ready to bootstrap know why they wait.
func (migrating) Introduce(context.Context, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	return nil, rejection.Response(status.Error(codes.Unavailable, "pontoon: the node is importing etcd's data"))
}

type migrating struct {
	pontoonpb.UnimplementedDoorServer
}

// remote is the chosen state as a peer streams it.
type remote struct {
	header restore.Header
	digest []byte
	stream pontoonpb.Migration_FetchClient
}

// peerError is a failed call to a peer. It is worth a retry, unlike a failure of the local disk.
type peerError struct{ error }

func (e peerError) Error() string {
	return strings.TrimPrefix(status.Convert(e.error).Message(), "pontoon: ")
}

var pings = grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingEvery, Timeout: pingEvery})

func fetch(ctx context.Context, conn *grpc.ClientConn, own, chosen *state) (*remote, error) {
	stream, err := pontoonpb.NewMigrationClient(conn).Fetch(ctx, &pontoonpb.FetchRequest{
		ClusterId: own.ClusterId, MemberId: own.MemberId, Digest: chosen.Digest,
	}, grpc.MaxCallRecvMsgSize(messageMax))
	if err != nil {
		return nil, peerError{err}
	}
	first, err := stream.Recv()
	if err != nil {
		return nil, peerError{err}
	}
	r := &remote{digest: chosen.Digest, stream: stream}
	if err := json.Unmarshal(first.GetHeader(), &r.header); err != nil {
		return nil, peerError{fmt.Errorf("invalid header: %w", err)}
	}
	return r, nil
}

// Header implements restore.Source.
func (r *remote) Header() restore.Header { return r.header }

// Versions implements restore.Source. It can be called once.
func (r *remote) Versions(_ context.Context, fn func(*restore.Version) error) error {
	digest := etcddir.NewDigest()
	for {
		chunk, err := r.stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return peerError{err}
		}
		for _, m := range chunk.GetVersions() {
			v := restore.Version{Key: m.Key, Version: storage.Version{
				Mod: ids.Revision(m.ModRevision), Op: m.Op, Tombstone: m.Tombstone,
				Create: ids.Revision(m.CreateRevision), Version: m.Version, Lease: m.Lease, Value: m.Value,
			}}
			digest.Add(&v)
			if err := fn(&v); err != nil {
				return err
			}
		}
	}
	if sum := digest.Sum(&r.header); !bytes.Equal(sum[:], r.digest) {
		return peerError{errors.New("the transferred data has the wrong digest")}
	}
	return nil
}

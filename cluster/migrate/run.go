package migrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
)

// Config has what a migration needs of the node.
type Config struct {
	Paths etcddir.Paths
	// Alone drops all other members, as --force-new-cluster does.
	Alone bool
	// Peers are the other members as the flags name them. They are used only if etcd's files name none that is readable.
	Peers []*pontoonpb.EtcdMember
	// Listener accepts the peers' connections, with Credentials. Run closes it.
	Listener    net.Listener
	Credentials credentials.TransportCredentials
	// Dial connects to a peer URL. Diagnose may replace the error of a call with a clearer one.
	Dial     func(url string, opts ...grpc.DialOption) (*grpc.ClientConn, error)
	Diagnose func(ctx context.Context, url string, err error) error
	// Import imports the chosen state. It is called again if its source fails.
	Import func(ctx context.Context, self uint64, chosen *pontoonpb.EtcdState, from restore.Source) error
	Logger *zap.Logger
}

const (
	askTimeout = 2 * time.Second
	// The pause between two rounds of requests grows from pauseMin to pauseMax.
	pauseMin = 50 * time.Millisecond
	pauseMax = time.Second
	logEvery = 5 * time.Second
	// quorumWait is how long a quorum waits for the other members, so that those which start with it can object.
	quorumWait = 5 * time.Second
)

type run struct {
	Config
	*files
	server *server
	warned time.Time
}

// Run migrates one member, and returns its ID and the chosen state. It waits for other members until ctx ends.
// A member that does not bootstrap imports nothing: Run returns once it can join the others.
func Run(ctx context.Context, cfg Config) (self uint64, chosen *pontoonpb.EtcdState, err error) {
	defer cfg.Listener.Close()
	cfg.Logger.Info("migrating etcd's data in place; etcd's files stay unchanged", zap.String("member-dir", cfg.Paths.Member))
	r := &run{Config: cfg, server: &server{migrating: true}}
	stop := r.serve(ctx)
	defer func() {
		stop()
		if r.files != nil && r.dir != nil {
			_ = r.dir.Close() // it was only read
		}
	}()
	if r.files, err = r.read(ctx); err != nil {
		return 0, nil, err
	}
	r.server.read.Store(r.files)
	r.warned = time.Now().Add(pauseMax/2 - logEvery)
	if chosen, err = r.agree(ctx); err != nil {
		return 0, nil, fmt.Errorf("failed to migrate %s: %w", cfg.Paths.Member, err)
	}
	if bootstrap.Bootstraps(find(chosen, r.own.MemberId)) {
		err = r.load(ctx, chosen)
	}
	return r.own.MemberId, chosen, err
}

// read reads the member's directory. If that fails and there are other members, this one has to stay and tell them:
// they would take its absence for an outage, and continue without it.
func (r *run) read(ctx context.Context) (*files, error) {
	report := Progress(r.Logger)
	dir, err := etcddir.Open(ctx, r.Paths, func(done, total int64) { report("scanning etcd's database", done, total) })
	if err == nil && dir.MembersError != nil {
		err = errors.Join(dir.MembersError, dir.Close())
	}
	if err == nil {
		own := stateOf(dir)
		r.Logger.Info("read etcd's data", zap.String("etcd-version", dir.Content.Release), zap.Bool("restored", dir.Restored),
			zap.Int64("revision", own.Revision), zap.Uint64("log-index", dir.Index),
			zap.Int("entries-replayed", dir.Replayed), zap.Int("members", len(dir.Members)))
		if dir.V2 != "" {
			r.Logger.Warn("etcd has " + dir.V2 + "; Pontoon has no v2 API, so they stay in etcd's files and are not migrated")
		}
		return &files{own: own, dir: dir}, nil
	}
	var e *etcddir.Error
	if !errors.As(err, &e) || r.Alone || ctx.Err() != nil || errors.Is(err, etcddir.ErrInUse) {
		return nil, err
	}
	own := &state{ClusterId: e.Cluster, MemberId: e.Self, Commit: e.Commit, Members: membersOf(e.Members)}
	switch {
	case len(own.Members) > 1:
	case len(own.Members) == 0 && len(r.Peers) > 0:
		own.Members = r.Peers
	default:
		return nil, err
	}
	return &files{own: own, unreadable: e}, nil
}

// Progress returns a function that logs a step's progress, when it starts and then every few seconds.
func Progress(log *zap.Logger) func(step string, done, total int64) {
	var (
		last     time.Time
		lastStep string
	)
	return func(step string, done, total int64) {
		if step != lastStep || time.Since(last) >= logEvery {
			last, lastStep = time.Now(), step
			log.Info("migration in progress", zap.String("step", step), zap.Int64("percent", min(100, 100*done/max(total, 1))))
		}
	}
}

// serve serves the peers. The function that it returns lets their transfers finish, and then stops.
func (r *run) serve(ctx context.Context) (stop func()) {
	s := grpc.NewServer(grpc.Creds(r.Credentials), grpc.WaitForHandlers(true), grpc.ConnectionTimeout(askTimeout),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingEvery, Timeout: pingEvery}))
	pontoonpb.RegisterMigrationServer(s, r.server)
	pontoonpb.RegisterDoorServer(s, migrating{})
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := s.Serve(r.Listener); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			r.Logger.Error("failed to serve the other members", zap.Error(err))
		}
	})
	return func() {
		defer context.AfterFunc(ctx, s.Stop)()
		s.GracefulStop()
		wg.Wait()
	}
}

// load imports the chosen state from this member's files if they have it, and otherwise from a peer's.
func (r *run) load(ctx context.Context, chosen *state) error {
	if bytes.Equal(chosen.Digest, r.own.Digest) {
		return r.Import(ctx, r.own.MemberId, chosen, r.dir)
	}
	donors := append([]*member{find(chosen, chosen.MemberId)}, chosen.Members...)
	for pause := pauseMin; ; pause = min(2*pause, pauseMax) {
		var failed []string
		for i, m := range donors {
			if m.GetId() == r.own.MemberId || slices.Index(donors, m) < i {
				continue
			}
			for _, url := range m.GetPeerUrls() {
				err := r.loadFrom(ctx, url, chosen)
				if !errors.As(err, new(peerError)) {
					return err
				}
				failed = append(failed, fmt.Sprintf("%s at %s: %v", label(m), url, err))
			}
		}
		r.report(zap.WarnLevel, "waiting for a member that has the chosen etcd state; if none has, replace this member", failed)
		if !clock.Sleep(ctx, pause) {
			return ctx.Err()
		}
	}
}

func (r *run) loadFrom(ctx context.Context, url string, chosen *state) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := r.Dial(url, pings)
	if err != nil {
		return peerError{err}
	}
	defer conn.Close()
	from, err := fetch(ctx, conn, r.own, chosen)
	if err != nil {
		return err
	}
	r.Logger.Info("fetching etcd's data from a peer", zap.String("peer", url))
	return r.Import(ctx, r.own.MemberId, chosen, from)
}

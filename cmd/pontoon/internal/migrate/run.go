package migrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/etcddir"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"
)

// Config has what a migration needs of the node.
type Config struct {
	Paths etcddir.Paths
	// Alone drops all other members, as --force-new-cluster does.
	Alone bool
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
)

type run struct {
	Config
	dir    *etcddir.Dir
	own    *state
	server *server
	warned time.Time
}

// Run migrates one member, and returns its ID and the chosen state. It waits for other members until ctx ends.
// A member that does not bootstrap imports nothing: Run returns once it can join the others.
func Run(ctx context.Context, cfg Config) (self uint64, chosen *pontoonpb.EtcdState, err error) {
	defer cfg.Listener.Close()
	log := cfg.Logger
	log.Info("migrating etcd's data in place; etcd's files stay unchanged", zap.String("member-dir", cfg.Paths.Member))
	report := Progress(log)
	dir, err := etcddir.Open(ctx, cfg.Paths, func(done, total int64) { report("scanning etcd's database", done, total) })
	if err != nil {
		return 0, nil, err
	}
	defer dir.Close()
	r := &run{Config: cfg, dir: dir, own: stateOf(dir), warned: time.Now().Add(pauseMax/2 - logEvery)}
	log.Info("read etcd's data", zap.String("etcd-version", dir.Content.Release), zap.Bool("restored", dir.Restored),
		zap.Int64("revision", r.own.Revision), zap.Uint64("log-index", dir.Index),
		zap.Int("entries-replayed", dir.Replayed), zap.Int("members", len(dir.Members)))
	defer r.serve(ctx)()
	if chosen, err = r.agree(ctx); err != nil {
		return 0, nil, fmt.Errorf("failed to migrate %s: %w", cfg.Paths.Member, err)
	}
	if Bootstraps(find(chosen, dir.Self)) {
		err = r.load(ctx, chosen)
	}
	return dir.Self, chosen, err
}

// Progress returns a function that logs how far a step is, when it starts and then every few seconds.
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

// serve answers the peers. The function that it returns lets their transfers finish, and then stops.
func (r *run) serve(ctx context.Context) (stop func()) {
	r.server = &server{own: r.own, dir: r.dir}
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

// agree returns the state that all members migrate.
func (r *run) agree(ctx context.Context) (*state, error) {
	if r.Alone {
		chosen, self := proto.CloneOf(r.own), find(r.own, r.own.MemberId)
		chosen.Members = []*member{{Id: r.own.MemberId, Name: label(self), PeerUrls: self.GetPeerUrls()}}
		return chosen, nil
	}
	if find(r.own, r.own.MemberId) == nil {
		return nil, accept(r.own, r.own, 0, 0)
	}
	for pause := pauseMin; ; pause = min(pause*5/4, pauseMax) {
		got := r.askAll(ctx)
		chosen, err := got.chosen, error(nil)
		if chosen == nil {
			chosen, err = choose(got.offers)
		}
		if chosen != nil {
			err = accept(r.own, chosen, r.dir.Commit, int64(r.dir.Applied()))
		}
		if err != nil {
			return nil, err
		}
		if chosen != nil && (got.running || Bootstraps(find(chosen, r.own.MemberId))) {
			r.server.chosen.Store(chosen)
			r.Logger.Info("the members agree on the state to migrate", zap.Int64("revision", chosen.Revision),
				zap.Uint64("log-index", chosen.Index), zap.Bool("local", bytes.Equal(chosen.Digest, r.own.Digest)))
			return chosen, nil
		}
		r.warn("waiting for the other etcd members: stop etcd and start Pontoon on all of them; "+
			"if one is lost, go back to etcd and remove it first; if quorum is lost, use --force-new-cluster", got.failed)
		if !clock.Sleep(ctx, pause) {
			return nil, ctx.Err()
		}
	}
}

func (r *run) warn(text string, reasons []string) {
	if time.Since(r.warned) >= logEvery {
		r.warned = time.Now()
		r.Logger.Warn(text, zap.Strings("members", reasons))
	}
}

// round has the responses to one round of requests. Earlier ones do not count: a member may have gone back to
// etcd since.
type round struct {
	offers  map[uint64]*state
	chosen  *state // by a peer
	running bool   // a peer has completed its import
	failed  []string
}

// askAll asks all members, including those that only other members' logs name.
func (r *run) askAll(ctx context.Context) *round {
	got := &round{offers: map[uint64]*state{r.own.MemberId: r.own}}
	asked := map[uint64]bool{r.own.MemberId: true}
	for known := 0; known < len(got.offers); {
		known = len(got.offers)
		var (
			mu sync.Mutex
			wg sync.WaitGroup
		)
		for _, o := range slices.Collect(maps.Values(got.offers)) {
			for _, m := range o.Members {
				if asked[m.Id] || m.Name == "" {
					continue
				}
				asked[m.Id] = true
				wg.Go(func() {
					resp, err := r.ask(ctx, m)
					mu.Lock()
					defer mu.Unlock()
					got.add(m, resp, err)
				})
			}
		}
		wg.Wait()
	}
	slices.Sort(got.failed)
	return got
}

func (got *round) add(m *member, resp *pontoonpb.OfferResponse, err error) {
	if err != nil {
		got.failed = append(got.failed, fmt.Sprintf("%s at %s: %v", label(m), strings.Join(m.PeerUrls, ","), peerError{err}))
		return
	}
	if resp.Own != nil {
		got.offers[resp.Own.MemberId] = resp.Own
	}
	if resp.Chosen != nil {
		got.chosen, got.running = resp.Chosen, got.running || resp.Own == nil
	}
}

func (r *run) ask(ctx context.Context, m *member) (resp *pontoonpb.OfferResponse, err error) {
	err = errors.New("it has no peer URL")
	for i := 0; i < len(m.PeerUrls) && err != nil; i++ {
		resp, err = r.askAt(ctx, m.PeerUrls[i])
	}
	return resp, err
}

func (r *run) askAt(ctx context.Context, url string) (*pontoonpb.OfferResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	conn, err := r.Dial(url)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	resp, err := pontoonpb.NewMigrationClient(conn).Offer(ctx,
		&pontoonpb.OfferRequest{ClusterId: r.own.ClusterId, MemberId: r.own.MemberId})
	if err != nil {
		return nil, r.Diagnose(ctx, url, err)
	}
	return resp, nil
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
		r.warn("waiting for a member that has the chosen etcd state; if none has, replace this member", failed)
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

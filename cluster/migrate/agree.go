package migrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/protobuf/proto"
)

const (
	waitingText = "waiting for the other etcd members: stop etcd and start Pontoon on all of them; " +
		"if one is lost, go back to etcd and remove it first; if quorum is lost, use --force-new-cluster"
	refusingText = "refusing to migrate: unless another member already serves on Pontoon, stop Pontoon on all members " +
		"and apply the remedy below; if one does, never start etcd again, and replace the member that has the error"
)

// agree returns the state that all members migrate. While any member objects, it logs an error but does not return: the
// others must see the objection for as long as it applies, even after they restart.
func (r *run) agree(ctx context.Context) (*state, error) {
	if r.Alone {
		chosen, self := proto.CloneOf(r.own), find(r.own, r.own.MemberId)
		chosen.Members = []*member{{Id: r.own.MemberId, Name: label(self), PeerUrls: self.GetPeerUrls()}}
		return chosen, nil
	}
	if r.dir != nil && find(r.own, r.own.MemberId) == nil {
		return nil, accept(r.own, r.own, 0, 0)
	}
	var quorumSince time.Time
	for pause := pauseMin; ; pause = min(pause*5/4, pauseMax) {
		got := r.askAll(ctx)
		chosen := got.chosen
		if chosen == nil {
			chosen = got.choose()
			if chosen == nil || quorumSince.IsZero() {
				quorumSince = time.Now()
			}
			if got.awaits(chosen) && time.Since(quorumSince) < quorumWait {
				chosen = nil
			}
		}
		switch {
		case chosen != nil:
			if err := r.accept(chosen); err != nil {
				return nil, err
			}
			if got.running || bootstrap.Bootstraps(find(chosen, r.own.MemberId)) {
				r.server.chosen.Store(chosen)
				r.Logger.Info("the members agree on the state to migrate", zap.Int64("revision", chosen.Revision),
					zap.Uint64("log-index", chosen.Index), zap.Bool("local", bytes.Equal(chosen.Digest, r.own.Digest)))
				return chosen, nil
			}
			r.report(zap.WarnLevel, waitingText, got.failed)
		case len(got.objections) > 0:
			r.report(zap.ErrorLevel, refusingText, slices.Concat(got.objections, got.failed))
		default:
			r.report(zap.WarnLevel, waitingText, got.failed)
		}
		if !clock.Sleep(ctx, pause) {
			return nil, ctx.Err()
		}
	}
}

// accept checks the chosen state against this member's files. If they are unreadable, the others chose without knowing
// that. Their state has every committed write, so the member accepts it.
func (r *run) accept(chosen *state) error {
	if r.dir != nil {
		return accept(r.own, chosen, r.own.Commit, int64(r.dir.Applied()))
	}
	if r.own.MemberId == 0 {
		return fmt.Errorf("%w; the other members have migrated, so do not start etcd again: "+
			"fix this error, or replace this member", r.unreadable.Err)
	}
	err := accept(r.own, chosen, r.own.Commit, 0)
	if err == nil {
		r.Logger.Warn("taking the state that the other members have migrated", zap.Error(r.unreadable.Err))
	}
	return err
}

// report logs why the migration is waiting, at most every few seconds.
func (r *run) report(level zapcore.Level, text string, reasons []string) {
	if time.Since(r.warned) >= logEvery {
		r.warned = time.Now()
		r.Logger.WithOptions(zap.AddStacktrace(zap.FatalLevel)).Log(level, text, zap.Strings("members", reasons))
	}
}

// round has the responses to one round of requests. Earlier ones do not count: a member may have gone back to
// etcd since.
type round struct {
	offers     map[uint64]*state
	chosen     *state // the state that a peer has already chosen, if any
	running    bool   // a peer has completed its import
	reading    bool   // a peer is still reading its files
	objections []string
	failed     []string
}

// choose returns the state that the offers determine. It is nil if a member objects, or still might.
func (got *round) choose() *state {
	chosen, err := choose(got.offers)
	if err != nil {
		got.objections = append(got.objections, err.Error())
	}
	if got.reading || len(got.objections) > 0 {
		return nil
	}
	return chosen
}

// awaits reports whether the offer of a voter is missing.
func (got *round) awaits(chosen *state) bool {
	return slices.ContainsFunc(chosen.GetMembers(), func(m *member) bool { return bootstrap.Bootstraps(m) && got.offers[m.Id] == nil })
}

// askAll requests the offers of all members, including those that only other members' logs name.
func (r *run) askAll(ctx context.Context) *round {
	got := &round{offers: map[uint64]*state{}}
	if r.dir != nil {
		got.offers[r.own.MemberId] = r.own
	}
	asked := map[uint64]bool{r.own.MemberId: true}
	for more := true; more; {
		more = false
		var (
			mu sync.Mutex
			wg sync.WaitGroup
		)
		for _, o := range append(slices.Collect(maps.Values(got.offers)), r.own) {
			for _, m := range o.Members {
				// Unreadable files may lack the names of members that have started.
				if asked[m.Id] || m.Name == "" && r.dir != nil {
					continue
				}
				asked[m.Id], more = true, true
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
	if r.unreadable != nil {
		got.objections = append(got.objections, "this member: "+r.unreadable.Error())
	}
	slices.Sort(got.objections)
	slices.Sort(got.failed)
	return got
}

func (got *round) add(m *member, resp *pontoonpb.OfferResponse, err error) {
	who := label(m) + " at " + strings.Join(m.PeerUrls, ",") + ": "
	switch {
	case err != nil:
		got.failed = append(got.failed, who+peerError{err}.Error())
		return
	case resp.Reading:
		got.reading, got.failed = true, append(got.failed, who+"it is reading its etcd files")
	case resp.Unreadable != "":
		got.objections = append(got.objections, who+resp.Unreadable)
	case resp.Own != nil:
		got.offers[resp.Own.MemberId] = resp.Own
	default:
		got.running = true
	}
	if resp.Chosen != nil {
		got.chosen = resp.Chosen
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

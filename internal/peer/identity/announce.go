package identity

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// interval is how often a node announces a mark that has changed, and stores those that it has received. A rollback by
// less than twice this time can go unnoticed, or by more if a call is lost or late.
const interval = 200 * time.Millisecond

// pollLate is how long a node waits for a peer's next call before it announces its mark itself.
const pollLate = interval * 3 / 2

// runAnnouncements greets the peers that have something to learn. Between idle, active nodes it sends nothing.
func (g *Guard) runAnnouncements(ctx context.Context) {
	started, ticker := time.Now(), clock.NewTicker(interval)
	defer ticker.Stop()
	for tick := true; ; {
		if tick {
			g.followCluster()
		}
		for _, id := range g.due(started, tick) {
			g.call(ctx, id)
		}
		g.reportActivated()
		select {
		case <-g.announce:
			tick = false
		case <-ticker.C:
			ticker.Next()
			tick = true
		case <-ctx.Done():
			return
		}
	}
}

// followCluster acts on a new member list: it announces the list, and forgets the removed members and their refusals.
func (g *Guard) followCluster() {
	cluster := g.cfg.Cluster
	if cluster == nil {
		return
	}
	index, members, voters := cluster.List.Index(), cluster.Members(), cluster.Voters()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.voters = voters
	for _, id := range members {
		if id != g.cfg.Self && !cluster.Removed(id) {
			g.peerLocked(id)
		}
	}
	for id, p := range g.mu.peers {
		if cluster.Removed(id) {
			delete(g.mu.peers, id)
			delete(g.mu.memory.Marks, uint64(id))
			g.publishLocked()
		} else if index != g.mu.listIndex {
			g.greetSoonLocked(p)
		}
	}
	g.mu.listIndex = index
	if by := ids.NodeID(g.mu.history.RefusedBy); by != 0 && by != g.cfg.Self && !g.mu.refused && cluster.List.GaveUp(by) {
		g.cfg.Logger.Warn("the member that refused this data directory was removed; writes that only it had are given up",
			zap.String("member", g.name(by)))
		g.mu.history.RefusedBy, g.mu.history.Refusal, g.mu.historyChanged = 0, "", true
		tasks.Signal(g.store)
	}
}

// due advances the check, and returns the peers to call now.
func (g *Guard) due(started time.Time, tick bool) (due []ids.NodeID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.decideLocked(started)
	if tick && g.mu.marksChanged {
		tasks.Signal(g.store)
	}
	mark := g.markLocked()
	for id, p := range g.mu.peers {
		news := p.poll || !reaches(p.told, mark) && time.Since(p.polled) > pollLate
		outdated := !g.active.Load() || p.failed || p.conflict != 0 || !p.said.GetActive() || news || g.wantsList(p.said)
		if !p.calling && (p.urgent || tick && outdated) {
			due = append(due, id)
		}
	}
	slices.Sort(due)
	return due
}

func (g *Guard) greetSoonLocked(p *peer) {
	p.urgent = true
	tasks.Signal(g.announce)
}

// call exchanges greetings with whichever process responds at a member's address.
func (g *Guard) call(ctx context.Context, to ids.NodeID) {
	g.mu.Lock()
	p, sent := g.peerLocked(to), g.greetingLocked(to, true)
	p.urgent, p.poll, p.calling, p.told = false, false, true, last(sent.History)
	sent.WantsList = g.wantsList(p.said)
	g.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Timeout)
	g.net.Greet(ctx, to, encode(sent), func(response []byte, err error) {
		cancel()
		g.NoteRejection(to, err)
		g.mu.Lock()
		defer g.mu.Unlock()
		g.calledLocked(to, p, sent, response, err)
	})
}

func (g *Guard) calledLocked(to ids.NodeID, p *peer, sent *pontoonpb.Greeting, response []byte, err error) {
	p.calling = false
	if p.said != nil && p.said.Process != sent.Accepted { // the response may be from the previous process
		g.greetSoonLocked(p)
		return
	}
	if err == nil {
		p.rejects = false
		err = g.checkLocked(to, response, true, false)
	} else if status.Code(err) == codes.Unimplemented { // a relayed peer has passed no handshake, and this one cannot greet
		p.blocked = true
		g.changedLocked(to, p)
	}
	p.tried, p.failed = true, err != nil
	if err == nil && g.cfg.Self < to && p.noteResponse(p.said) {
		p.poll = true
	}
	if err == nil && sent.Contested {
		p.contested = false
	}
	if p.said != nil && !p.probed {
		p.probed, p.urgent = true, true
		g.rememberLocked(to, p)
	}
	if p.urgent || !g.active.Load() {
		tasks.Signal(g.announce)
	}
}

// HandleGreeting responds with a greeting even if the check fails: the caller draws the same conclusions from it.
func (g *Guard) HandleGreeting(from ids.NodeID, greeting []byte, reply func([]byte, error)) {
	if g.Separated(from) {
		reply(nil, g.Reject(from))
		return
	}
	g.mu.Lock()
	// This very call makes the member look alive. Only a call in the other direction shows whether it was before.
	p := g.peerLocked(from)
	accepted := g.checkLocked(from, greeting, false, !p.failed) == nil
	response := g.greetingLocked(from, accepted)
	if accepted && p.conflict == 0 {
		p.polled, p.rejects = time.Time{}, false
		if from < g.cfg.Self && p.noteResponse(response) {
			p.polled = time.Now()
		}
		p.told = last(response.History) // if the response is lost, the peer calls again
		if p.failed && !g.active.Load() {
			g.greetSoonLocked(p)
		}
	}
	wanted := accepted && p.said.GetWantsList() && g.cfg.Cluster != nil
	g.mu.Unlock()
	if wanted {
		response.List = g.cfg.Cluster.List.Encoded()
	}
	reply(encode(response), nil)
}

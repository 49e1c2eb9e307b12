package kvdiff

import (
	"context"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
)

// TestLockAndElection uses the Lock and Election services of both sides in the same way, by etcd's own clients, and
// compares answers and errors. The keys of a lock and an election lie in several ranges. On three nodes auth
// is on.
func TestLockAndElection(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint("nodes=", nodes), func(t *testing.T) {
			t.Parallel()
			p := newParties(t, nodes, nodes == 3)
			p.locks()
			p.elections()
			p.do("what is left", func(ctx context.Context, s *party) (proto.Message, error) {
				return s.kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
			})
		})
	}
}

// parties are etcd, and then each node of a cluster. What is asked of Pontoon goes to its nodes by turns.
type parties struct {
	t     *testing.T
	all   []*party
	turn  int
	users bool // auth is on
}

// party is a server to which there is a connection.
type party struct {
	kv     pb.KVClient
	leases pb.LeaseClient
	lock   lpb.LockClient
	vote   epb.ElectionClient
}

func newParty(conn *grpc.ClientConn) *party {
	return &party{pb.NewKVClient(conn), pb.NewLeaseClient(conn), lpb.NewLockClient(conn), epb.NewElectionClient(conn)}
}

func newParties(t *testing.T, nodes int, users bool) *parties {
	p := &parties{t: t, users: users}
	addrs := []string{embedded.StartAny(t)}
	splits := [][]byte{[]byte("lock/2"), []byte("lock/3"), []byte("vote/1"), []byte("vote/2"), []byte("vote/3")}
	for _, n := range startNodes(t, clusterOptions{nodes: nodes, splits: splits, maxTxnOps: 128, listen: true}) {
		addrs = append(addrs, n.ClientAddr())
	}
	if users {
		makeUsers(t, addrs[0])
		makeUsers(t, addrs[1])
	}
	for _, addr := range addrs {
		token := logged{}
		if users {
			resp, err := mustLogIn(t, addr, "", "").Authenticate(t.Context(), "root", "secret")
			if err != nil {
				t.Fatal(err)
			}
			token[rpctypes.TokenFieldNameGRPC] = resp.Token
		}
		conn, err := grpc.NewClient(
			addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(token),
		)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		p.all = append(p.all, newParty(conn))
	}
	return p
}

// logged is the metadata of a client that has logged in, or is empty.
type logged map[string]string

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (l logged) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return l, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (logged) RequireTransportSecurity() bool { return false }

// pair is etcd and the next node.
func (p *parties) pair() [2]*party {
	p.turn++
	return [2]*party{p.all[0], p.all[1+p.turn%(len(p.all)-1)]}
}

// asked is a request under way on both sides.
type asked struct {
	p       *parties
	what    string
	cancel  context.CancelFunc
	answers [2]chan answer
}

// begin sends a request that may have to wait.
func (p *parties) begin(what string, f func(context.Context, *party) (proto.Message, error)) *asked {
	ctx, cancel := context.WithTimeout(p.t.Context(), patience)
	a := &asked{p: p, what: what, cancel: cancel}
	for k, s := range p.pair() {
		a.answers[k] = make(chan answer, 1)
		go func() {
			resp, err := f(ctx, s)
			a.answers[k] <- answer{resp, err}
		}()
	}
	return a
}

// end waits for both answers, compares them, and returns one.
func (a *asked) end() answer {
	a.p.t.Helper()
	defer a.cancel()
	c := &call{}
	c.etcd, c.ours = <-a.answers[0], <-a.answers[1]
	for _, x := range []*answer{&c.etcd, &c.ours} {
		if x.err != nil {
			x.resp = nil
			continue
		}
		if h := x.resp.(headed).GetHeader(); h != nil {
			h.ClusterId, h.MemberId, h.RaftTerm = 0, 0, 0
		}
	}
	if !c.same() {
		a.p.t.Fatalf("%s:\n== etcd:\n%s\n== Pontoon:\n%s", a.what, c.etcd.show(), c.ours.show())
	}
	return c.etcd
}

// waits checks that neither side has answered.
func (a *asked) waits() {
	a.p.t.Helper()
	time.Sleep(20 * time.Millisecond)
	for k, ch := range a.answers {
		if len(ch) > 0 {
			x := <-ch
			a.p.t.Fatalf("%s: side %d did not wait: %s", a.what, k, x.show())
		}
	}
}

func (p *parties) do(what string, f func(context.Context, *party) (proto.Message, error)) answer {
	p.t.Helper()
	return p.begin(what, f).end()
}

// fails is do for what etcd refuses in these words.
func (p *parties) fails(text, what string, f func(context.Context, *party) (proto.Message, error)) {
	p.t.Helper()
	if a := p.do(what, f); a.err == nil || status.Convert(a.err).Message() != text {
		p.t.Fatalf("%s: etcd says %s, not %s", what, a.show(), text)
	}
}

// await waits until both sides have so many keys below a prefix, so that what comes next comes after that.
func (p *parties) await(prefix string, n int64) {
	p.t.Helper()
	for _, s := range p.all {
		for late := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
			resp, err := s.kv.Range(p.t.Context(), &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(prefix + "\xff"), CountOnly: true})
			if err != nil {
				p.t.Fatal(err)
			}
			if resp.Count == n {
				break
			}
			if time.Now().After(late) {
				p.t.Fatalf("%d keys below %s, not %d", resp.Count, prefix, n)
			}
		}
	}
}

func (p *parties) grant(ids ...int64) {
	p.t.Helper()
	for _, id := range ids {
		p.do("grant", func(ctx context.Context, s *party) (proto.Message, error) {
			return s.leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: weeks})
		})
	}
}

func (p *parties) revoke(id int64) {
	p.t.Helper()
	p.do("revoke", func(ctx context.Context, s *party) (proto.Message, error) {
		return s.leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})
	})
}

// lockBy asks for the lock in the name of a lease.
func lockBy(lease int64) func(context.Context, *party) (proto.Message, error) {
	return func(ctx context.Context, s *party) (proto.Message, error) {
		return s.lock.Lock(ctx, &lpb.LockRequest{Name: []byte("lock"), Lease: lease})
	}
}

func unlock(key string) func(context.Context, *party) (proto.Message, error) {
	return func(ctx context.Context, s *party) (proto.Message, error) {
		return s.lock.Unlock(ctx, &lpb.UnlockRequest{Key: []byte(key)})
	}
}

func (p *parties) locks() {
	p.grant(1, 2, 3, 4)
	if a := p.do("lock", lockBy(1)); a.err != nil || string(a.resp.(*lpb.LockResponse).Key) != "lock/1" {
		p.t.Fatal(a.show())
	}
	p.do("lock what one has", lockBy(1))
	second := p.begin("wait for the holder", lockBy(2))
	p.await("lock/", 2)
	second.waits()
	p.do("unlock", unlock("lock/1"))
	second.end()
	third := p.begin("wait for a lease", lockBy(3))
	p.await("lock/", 2)
	fourth := p.begin("wait in vain", lockBy(4))
	p.await("lock/", 3)
	third.waits()
	p.revoke(2)
	third.end()
	fourth.waits()
	p.revoke(4)
	fourth.waits()
	p.do("unlock", unlock("lock/3"))
	if a := fourth.end(); a.err == nil {
		p.t.Fatal("a lock without a lease")
	}
	const unknown = "etcdserver: requested lease not found"
	p.fails(unknown, "lock with a revoked lease", lockBy(2))
	p.fails(unknown, "lock with an unknown lease", lockBy(-999))
	p.do("unlock what nobody holds", unlock("lock/1"))
	p.do("unlock nothing", unlock(""))
	p.do("lock again", lockBy(3))
	p.grant(2)
	impatient := p.begin("give up", lockBy(2))
	p.await("lock/", 2)
	impatient.waits()
	impatient.cancel()
	impatient.end()
	if p.users { // etcd removes the key without identity, so it stays there
		if _, err := p.all[0].kv.DeleteRange(
			p.t.Context(), &pb.DeleteRangeRequest{Key: []byte("lock/2")},
		); err != nil {
			p.t.Fatal(err)
		}
	}
	p.await("lock/", 1)
	p.lockWithoutLease()
	p.revoke(3)
	p.revoke(2)
}

// lockWithoutLease has a lease granted by the server, whose id only that knows.
func (p *parties) lockWithoutLease() {
	for _, s := range p.all[:2] {
		resp, err := s.lock.Lock(p.t.Context(), &lpb.LockRequest{Name: []byte("other")})
		if err != nil {
			p.t.Fatal(err)
		}
		var id int64
		if n, err := fmt.Sscanf(string(resp.Key), "other/%x", &id); n != 1 || err != nil || id <= 0 {
			p.t.Fatalf("locked by %q", resp.Key)
		}
		ttl, err := s.leases.LeaseTimeToLive(p.t.Context(), &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
		if err != nil || ttl.GrantedTTL != 60 || len(ttl.Keys) != 1 || string(ttl.Keys[0]) != string(resp.Key) {
			p.t.Fatalf("%v, %v", ttl, err)
		}
		if _, err := s.leases.LeaseRevoke(p.t.Context(), &pb.LeaseRevokeRequest{ID: id}); err != nil {
			p.t.Fatal(err)
		}
	}
}

// campaign stands for election in the name of a lease.
func campaign(lease int64, value string) func(context.Context, *party) (proto.Message, error) {
	return func(ctx context.Context, s *party) (proto.Message, error) {
		return s.vote.Campaign(ctx, &epb.CampaignRequest{Name: []byte("vote"), Lease: lease, Value: []byte(value)})
	}
}

func proclaim(l *epb.LeaderKey, value string) func(context.Context, *party) (proto.Message, error) {
	return func(ctx context.Context, s *party) (proto.Message, error) {
		return s.vote.Proclaim(ctx, &epb.ProclaimRequest{Leader: l, Value: []byte(value)})
	}
}

func resign(l *epb.LeaderKey) func(context.Context, *party) (proto.Message, error) {
	return func(ctx context.Context, s *party) (proto.Message, error) {
		return s.vote.Resign(ctx, &epb.ResignRequest{Leader: l})
	}
}

func leader(ctx context.Context, s *party) (proto.Message, error) {
	return s.vote.Leader(ctx, &epb.LeaderRequest{Name: []byte("vote")})
}

func (a answer) elected(t *testing.T) *epb.LeaderKey {
	t.Helper()
	if a.err != nil {
		t.Fatal(a.err)
	}
	return a.resp.(*epb.CampaignResponse).Leader
}

func (p *parties) elections() {
	const noLeader, notLeader = "election: no leader", "election: not leader"
	p.grant(1, 2, 3, 4)
	p.fails(noLeader, "no leader", leader)
	o := p.observe()
	first := p.do("campaign", campaign(1, "a")).elected(p.t)
	o.sees("a")
	p.do("proclaim", proclaim(first, "b"))
	o.sees("b")
	p.do("campaign again with another value", campaign(1, "c"))
	o.sees("c")
	second := p.begin("wait for the leader", campaign(2, "d"))
	p.await("vote/", 2)
	second.waits()
	p.do("the first leads", leader)
	p.do("resign", resign(first))
	next := second.end().elected(p.t)
	o.sees("d")
	p.do("the second leads", leader)
	p.fails(notLeader, "proclaim as it was", proclaim(first, "e"))
	p.do("resign as it was", resign(first))
	later := proto.CloneOf(next)
	later.Rev++
	p.fails(notLeader, "proclaim with another revision", proclaim(later, "e"))
	other := proto.CloneOf(next)
	other.Lease = 999
	p.fails("etcdserver: requested lease not found", "proclaim with an unknown lease", proclaim(other, "e"))
	p.fails(`"leader" field must be provided`, "proclaim as nobody", proclaim(nil, "e"))
	p.fails(`"leader" field must be provided`, "resign as nobody", resign(nil))
	third, fourth := p.begin("wait for a lease", campaign(3, "f")), (*asked)(nil)
	p.await("vote/", 2)
	fourth = p.begin("wait in vain", campaign(4, "g"))
	p.await("vote/", 3)
	p.revoke(4)
	third.waits()
	p.revoke(2)
	last := third.end().elected(p.t)
	o.sees("f")
	p.fails(notLeader, "proclaim with a revoked lease", proclaim(next, "e"))
	fourth.waits()
	p.do("resign for good", resign(last))
	fourth.end().elected(p.t) // so says etcd, although the key went with the lease
	p.fails(noLeader, "no leader any more", leader)
	p.fails("etcdserver: requested lease not found", "campaign with a revoked lease", campaign(2, "h"))
	p.do("campaign anew", campaign(1, "i"))
	o.sees("i")
	p.revoke(1)
	p.fails(noLeader, "no leader without a lease", leader)
	o.end()
}

// observers watch an election on both sides.
type observers struct {
	p       *parties
	cancel  context.CancelFunc
	streams [2]epb.Election_ObserveClient
}

func (p *parties) observe() *observers {
	p.t.Helper()
	ctx, cancel := context.WithCancel(p.t.Context())
	o := &observers{p: p, cancel: cancel}
	for k, s := range p.pair() {
		var err error
		if o.streams[k], err = s.vote.Observe(ctx, &epb.LeaderRequest{Name: []byte("vote")}); err != nil {
			p.t.Fatal(err)
		}
	}
	return o
}

func (o *observers) next(what string) answer {
	o.p.t.Helper()
	a := &asked{p: o.p, what: what, cancel: func() {}}
	late := time.AfterFunc(patience, o.cancel)
	defer late.Stop()
	for k, s := range o.streams {
		a.answers[k] = make(chan answer, 1)
		resp, err := s.Recv()
		a.answers[k] <- answer{resp, err}
	}
	return a.end()
}

// sees takes the next observation, which is a leader of this value.
func (o *observers) sees(value string) {
	o.p.t.Helper()
	a := o.next("observe " + value)
	if a.err != nil || string(a.resp.(*epb.LeaderResponse).Kv.Value) != value {
		o.p.t.Fatalf("observed %s, not %s", a.show(), value)
	}
}

func (o *observers) end() {
	o.p.t.Helper()
	o.cancel()
	o.next("stop observing")
}

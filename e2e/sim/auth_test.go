package sim

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

var revocationsFlag = flag.Int("sim.revocations", 30, "how many permissions TestRevocations takes away")

// changeAuth executes a change of users and roles at a node until its outcome is known to be a success. The
// changes here may be repeated.
func (c *Cluster) changeAuth(i int, change func(context.Context, pb.AuthServer) error) {
	c.t.Helper()
	for try := 0; ; try++ {
		err := c.tryAuth(i+try, change)
		if err == nil {
			return
		}
		if try == 1000 { // longer than any outage
			c.t.Fatalf("a change of users and roles fails: %v", err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (c *Cluster) tryAuth(i int, change func(context.Context, pb.AuthServer) error) error {
	ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 10*time.Second)
	defer cancel()
	_, err := call(ctx, c.Node(1+i%c.Size()), func(ctx context.Context, n *node.Node) (any, error) {
		return nil, change(ctx, n.Auth())
	})
	return err
}

func errorOf(_ any, err error) error { return err }

// worker is a user whose role is taken away and given back.
type worker struct {
	name, token string
	role        string
	roles       int // that it has had
	// changes counts the beginnings and ends of changes: 4n+0 has the role, +1 it is being revoked, +2
	// revoked, +3 it is being granted.
	changes atomic.Int64
}

// judge returns why a request may not have ended as it did, given the counts before and after it.
// A change of permissions applies "once the call returns", so a request that overlaps one may end either way.
func judge(before, after int64, err error) error {
	refused := errors.Is(err, rpctypes.ErrGRPCPermissionDenied)
	switch {
	case err == nil && before%4 == 2 && after == before:
		return errors.New("served, although the role was taken away before it began")
	case refused && before%4 == 0 && after == before:
		return errors.New("refused, although the user had the role all the time")
	}
	return nil
}

// TestRevocations takes permissions away and gives them back, while their users read and write at all nodes,
// leaders move and nodes fail. No request that begins after a revocation was answered is served, on any node.
// No request is refused that begins after a grant was answered.
func TestRevocations(t *testing.T) {
	longtest.Skip(t)
	t.Run("calm", func(t *testing.T) { testRevocations(t, Transfers|Splits|Merges) })
	t.Run("storm", func(t *testing.T) { testRevocations(t, AllFaults|Splits|Merges|Moves) })
}

func testRevocations(t *testing.T, faults Faults) {
	calm := faults&AllFaults == Transfers
	seeds(t, func(t *testing.T, seed uint64) {
		opt := Options{Seed: seed, Nodes: 5, Splits: 3, Policy: node.LeadersSpread}
		opt.Configure = func(_ int, cfg *node.Config) { cfg.BcryptCost = 4 }
		c := New(t, opt)
		workers := c.addWorkers(4)
		var done, served, refused atomic.Int64
		var wg sync.WaitGroup
		stop := make(chan struct{})
		for k, w := range workers {
			for i := range 2 * c.Size() {
				rng := rand.New(rand.NewPCG(seed, uint64(100*k+i)))
				wg.Go(func() {
					for {
						select {
						case <-stop:
							return
						case <-time.After(time.Duration(rng.Int64N(int64(5 * time.Millisecond)))):
						}
						before := w.changes.Load()
						err := w.work(c.Node(1+i%c.Size()), rng, calm)
						if why := judge(before, w.changes.Load(), err); why != nil {
							t.Errorf(
								"seed %d: a request of %s at node %d: %v", seed, w.name, 1+i%c.Size(), why,
							)
						}
						if err == nil {
							served.Add(1)
						} else if errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
							refused.Add(1)
						}
					}
				})
			}
		}
		for k, w := range workers {
			wg.Go(func() {
				rng := rand.New(rand.NewPCG(seed, uint64(k)))
				for done.Add(1) <= int64(*revocationsFlag) && !t.Failed() {
					w.setRole(c, rng.IntN(5), false)
					time.Sleep(time.Duration(rng.Int64N(int64(50 * time.Millisecond))))
					w.setRole(c, rng.IntN(5), true)
					time.Sleep(time.Duration(rng.Int64N(int64(50 * time.Millisecond))))
				}
			})
		}
		finished := make(chan struct{})
		go func() {
			defer close(finished)
			for done.Load() < int64(*revocationsFlag) && !t.Failed() {
				time.Sleep(50 * time.Millisecond)
			}
			close(stop)
			wg.Wait()
		}()
		for open := true; open; {
			c.Nemesis(2*time.Second, faults)
			select {
			case <-finished:
				open = false
			default:
			}
		}
		t.Logf(
			"%d revocations, %d requests served, %d refused", *revocationsFlag, served.Load(), refused.Load(),
		)
		if served.Load() < int64(*revocationsFlag) || refused.Load() < int64(*revocationsFlag)/2 {
			t.Errorf("seed %d: too few requests to prove anything", seed)
		}
	})
}

// addWorkers adds users with a role each, and turns auth on.
func (c *Cluster) addWorkers(n int) (out []*worker) {
	do := func(change func(context.Context, pb.AuthServer) error) { c.t.Helper(); c.changeAuth(0, change) }
	do(func(ctx context.Context, a pb.AuthServer) error {
		return present(errorOf(a.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "r"})))
	})
	do(func(ctx context.Context, a pb.AuthServer) error {
		return errorOf(a.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	})
	for i := range n {
		w := &worker{name: fmt.Sprint("u", i)}
		do(func(ctx context.Context, a pb.AuthServer) error {
			return present(errorOf(a.UserAdd(ctx, &pb.AuthUserAddRequest{Name: w.name, Password: "p"})))
		})
		w.setRole(c, 0, true)
		w.changes.Store(0)
		out = append(out, w)
	}
	do(func(ctx context.Context, a pb.AuthServer) error {
		return errorOf(a.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	})
	for _, w := range out {
		token := make(chan string, 1000)
		do(func(ctx context.Context, a pb.AuthServer) error {
			r, err := a.Authenticate(ctx, &pb.AuthenticateRequest{Name: w.name, Password: "p"})
			if err == nil {
				token <- r.GetToken()
			}
			return err
		})
		w.token = <-token
	}
	return out
}

// present turns the refusal of a repeated change into a success.
func present(err error) error {
	if errors.Is(err, rpctypes.ErrGRPCUserAlreadyExist) {
		return nil
	}
	return err
}

// setRole takes the worker's role away, or gives it another one.
//
// A change whose answer is lost may still take effect much later. So a role's name is used for one try to add
// it. After the role was deleted, late changes of it fail.
func (w *worker) setRole(c *Cluster, at int, grant bool) {
	w.changes.Add(1)
	defer w.changes.Add(1)
	if !grant {
		role := w.role
		c.changeAuth(at, func(ctx context.Context, a pb.AuthServer) error {
			return gone(errorOf(a.RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: role})))
		})
		return
	}
	role := ""
	for added := false; !added; at++ {
		w.roles++
		name := fmt.Sprintf("%s-%d", w.name, w.roles)
		added = c.tryAuth(at, func(ctx context.Context, a pb.AuthServer) error {
			return errorOf(a.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
		}) == nil
		if role = name; !added {
			time.Sleep(50 * time.Millisecond) // a node that is down fails at once
		}
	}
	w.role = role
	c.changeAuth(at, func(ctx context.Context, a pb.AuthServer) error {
		all := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte{0}, RangeEnd: []byte{0}}
		return errorOf(
			a.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: all}),
		)
	})
	c.changeAuth(at, func(ctx context.Context, a pb.AuthServer) error {
		return errorOf(a.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: w.name, Role: role}))
	})
}

// gone turns the refusal of a repeated deletion into a success.
func gone(err error) error {
	if errors.Is(err, rpctypes.ErrGRPCRoleNotFound) {
		return nil
	}
	return err
}

// work makes a random request. If the cluster is calm, some are serializable: a node that is cut off serves
// these by the users and roles that it knows.
func (w *worker) work(n *Node, rng *rand.Rand, calm bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.TokenFieldNameGRPC, w.token))
	key, other := []byte(Key(rng.IntN(Keys))), []byte(Key(rng.IntN(Keys)))
	_, err := call(ctx, n, func(ctx context.Context, p *node.Node) (any, error) {
		kv := p.ClientKV()
		switch rng.IntN(5) {
		case 0:
			return kv.Range(ctx, &pb.RangeRequest{Key: key})
		case 1:
			return kv.Range(ctx, &pb.RangeRequest{Key: key, Serializable: calm})
		case 2:
			put := func(key []byte) *pb.RequestOp {
				return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key}}}
			}
			return kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put(key), put(append(other, 'x'))}})
		case 3:
			return kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key})
		}
		return kv.Put(ctx, &pb.PutRequest{Key: key, Value: []byte(w.name)})
	})
	if status.Code(err) == codes.Unauthenticated {
		panic("the token of " + w.name + " does not count: " + err.Error())
	}
	return err
}

package sim

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// TestMembershipPowerFailures cuts the power while a change of the members spreads. No disk may be refused.
func TestMembershipPowerFailures(t *testing.T) {
	for name, failing := range map[string]int{"two nodes": 2, "all nodes": 4} {
		fleetTest(t, name, Options{Nodes: 4}, func(f *fleet) {
			for _, n := range f.all() {
				f.SlowDisk(n.index, 40*time.Millisecond) // longer than a step, so that no sync falls between two
			}
			for step := range 8 {
				fail := func() {
					time.Sleep(time.Duration(step) * 35 * time.Millisecond)
					f.powerCycle(slices.Concat(f.all(), f.all())[step%4:][:failing]...)
					f.expectServing(f.all()...)
				}
				added, err := f.Node(1).Process().AddMember(f.t.Context(), "", []string{peerURL(50 + step)})
				f.must(err)
				fail()
				f.removeMember(f.Node(1), added.ID)
				fail()
			}
			f.expectMembers(f.all()...)
		})
	}
}

// TestMembershipRemovedNodeReturns: a node is removed during a partition, and then reaches only one member, which leads a
// range but has no placement replica.
func TestMembershipRemovedNodeReturns(t *testing.T) {
	for name, meanwhile := range map[string]func(f *fleet, removed, member *Node){
		"running":   func(*fleet, *Node, *Node) {},
		"restarted": func(f *fleet, removed, _ *Node) { f.powerCycle(removed) },
		"to a member that restarted without quorum": func(f *fleet, _, member *Node) {
			f.Partition([]int{member.index})
			f.powerCycle(member)
		},
	} {
		fleetTest(t, name, Options{Nodes: 6, Splits: 4}, func(f *fleet) {
			f.holdLeaders()
			removed := f.Node(f.Join())
			f.AwaitReady(fleetPatience)
			f.SetState(1, removed.index, pontoonpb.NodeState_NODE_DRAINING)
			f.awaitSettled()
			key, id, member := f.replicaWithoutCatalog(removed.index)
			f.Transfer(id, member)
			time.Sleep(noticed)
			f.must(errorOf(put(f.Cluster, removed.index, key, "caches the route")))

			f.removePartitioned(removed)
			meanwhile(f, removed, f.Node(member))
			f.Mend(removed.index, member)
			f.Mend(member, removed.index)
			for range 3 {
				if _, err := put(f.Cluster, removed.index, key, "removed"); err == nil {
					f.t.Fatal("the removed node acknowledges a put")
				}
				time.Sleep(time.Second)
			}
			f.expectRemoved(removed)
			f.Isolate(removed.index)
			if err := removed.RestartToFail(noticed); !errors.Is(err, node.ErrRemoved) {
				f.t.Errorf("the node has not stored its removal: %v", err)
			}
			f.HealNetwork()
			f.expectServing(f.staying()...)
		})
	}
}

// removePartitioned removes a running node without its knowledge.
func (f *fleet) removePartitioned(n *Node) {
	f.Partition([]int{n.index})
	f.mayEnd(n.index)
	time.Sleep(noticed)
	f.removeMember(f.running()[0], n.id)
	time.Sleep(noticed)
}

// TestMembershipRemovedNodeMeetsLaterMember: the only member in reach has joined since the removal, and must not relay.
func TestMembershipRemovedNodeMeetsLaterMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFleet(t, Options{Nodes: 4})
		removed := f.Node(4)
		f.removePartitioned(removed)
		f.expectServing(f.Node(f.Join())) // the partition does not include it
		f.expectNoWrites(removed)
		f.HealNetwork()
		f.expectRemoved(removed)
		f.expectServing(f.staying()...)
	})
}

// TestMembershipDecommission: no request fails while a live node is removed, not even those that it serves.
func TestMembershipDecommission(t *testing.T) {
	for name, tc := range map[string]struct{ sequencer, itself bool }{
		"sequencer": {true, false}, "sequencer through itself": {true, true}, "non-voter": {}, "non-voter through itself": {false, true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				ports := &clientPorts{byNode: map[int]clientPort{}}
				t.Cleanup(ports.close)
				f := newFleet(t, Options{Nodes: 4, Delay: 5 * time.Millisecond, Configure: ports.listen})
				leaving := f.nonVoter()
				if tc.sequencer {
					leaving = f.Node(f.Sequencer())
				}
				f.mayEnd(leaving.index)
				through, p := f.running()[0], leaving.process()
				if tc.itself {
					through = leaving
				}
				f.wg.Go(func() {
					select {
					case <-p.failed:
						_ = p.node.Close() // as the server does; expectRemoved checks the result
					case <-p.dead:
					}
				})
				defer f.startFaultlessLoad(ports)()
				time.Sleep(time.Second)
				f.must(errorOf(pb.NewClusterClient(endpoint{through, ports}).MemberRemove(t.Context(), &pb.MemberRemoveRequest{ID: uint64(leaving.id)})))
				f.Eventually(fleetPatience, "the node exits", func() error {
					if leaving.ended() == nil {
						return errors.New("it is running")
					}
					return nil
				})
				time.Sleep(3 * time.Second)
				f.expectRemoved(leaving)
				f.expectMembers(f.staying()...)
			})
		})
	}
}

// nonVoter returns a member without a placement replica.
func (f *fleet) nonVoter() *Node {
	voters := f.placementVoters()
	return slices.DeleteFunc(f.staying(), func(n *Node) bool { return slices.Contains(voters, n.index) })[0]
}

// startFaultlessLoad keeps puts in flight on all nodes, and fails the test if one fails. Like etcd's client, it balances
// over the open connections, and repeats no put that a server has received.
func (f *fleet) startFaultlessLoad(ports *clientPorts) (stop func()) {
	var state resolver.State
	byAddress := map[string]clientPort{}
	for i := 1; i <= f.Size(); i++ {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: strconv.Itoa(i)})
		byAddress[strconv.Itoa(i)] = ports.byNode[i]
	}
	nodes := manual.NewBuilderWithScheme("sim")
	nodes.InitialState(state)
	conn, err := grpc.NewClient("sim:///localhost", grpc.WithResolvers(nodes), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingPolicy": "round_robin"}`),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return byAddress[address].listener.DialContext(ctx)
		}))
	f.must(err)
	var stopped atomic.Bool
	var writers sync.WaitGroup
	for k := 0; k < Keys; k += 3 {
		writers.Go(func() {
			for !stopped.Load() {
				if _, err := pb.NewKVClient(conn).Put(f.t.Context(), &pb.PutRequest{Key: []byte(Key(k))}, grpc.WaitForReady(true)); err != nil {
					f.t.Errorf("a put has failed: %v", err)
					return
				}
			}
		})
	}
	return func() {
		stopped.Store(true)
		writers.Wait()
		f.must(conn.Close())
	}
}

// TestMembershipAllVotersReplaced: a member returns, and none of the nodes that it knows is left.
func TestMembershipAllVotersReplaced(t *testing.T) {
	for name, change := range map[string]func(*Node){"unchanged": func(*Node) {}, "with a new spelling": respell} {
		fleetTest(t, name, Options{Nodes: 4}, func(f *fleet) {
			absent := f.nonVoter()
			f.Kill(absent.index)
			for _, old := range f.running() {
				next := f.Node(f.Join())
				f.expectServing(next)
				f.mayEnd(old.index)
				f.removeMember(next, old.id)
				f.expectRemoved(old)
			}
			change(absent)
			for range 2 {
				f.powerCycle(absent)
				f.expectServing(f.staying()...)
				f.expectMembers(f.staying()...)
			}
		})
	}
}

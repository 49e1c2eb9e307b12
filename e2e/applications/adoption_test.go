package applications

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	etcdReleases = flag.String("applications.etcds", "", "directory with 3.5/etcd and 3.7/etcd; enables the adoption tests")
	adoptedKeys  = flag.Int("applications.keys", 10_000, "number of keys in TestAdoptKubernetes")
	faultRounds  = flag.Int("applications.rounds", 4, "number of times that TestAdoptUnderFaults injects each fault")
)

func needReleases(t *testing.T) {
	if *etcdReleases == "" {
		t.Skip("needs -applications.etcds; see .ci/adoption")
	}
}

// another prepares a further cluster of Pontoon, or of a release of etcd.
func (s *store) another(name, release string, members int) *store {
	o, bin := *s, filepath.Join(*etcdReleases, release, "etcd")
	if o.dir = filepath.Join(s.dir, name); release == "pontoon" {
		bin = s.pontoon
	}
	err := os.Mkdir(o.dir, 0o700)
	must(s.t, err)
	o.Cluster, err = proc.NewCluster(bin, o.dir, members)
	must(s.t, err)
	s.t.Cleanup(o.Stop)
	o.client, err = clientv3.New(clientv3.Config{Endpoints: o.Endpoints(), Logger: zap.NewNop()})
	must(s.t, err)
	s.t.Cleanup(func() { _ = o.client.Close() })
	return &o
}

func (s *store) addresses() string { return strings.Join(s.Endpoints(), ",") }

func (s *store) fill(prefix string, keys int) {
	var writers sync.WaitGroup
	defer writers.Wait()
	for first := 0; first < keys; first += 125 {
		if first%4000 == 0 {
			writers.Wait()
		}
		var puts []clientv3.Op
		for i := first; i < min(first+125, keys); i++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%07d", prefix, i), fmt.Sprintf("%0100d", i)))
		}
		writers.Go(func() {
			if _, err := s.client.Txn(s.t.Context()).Then(puts...).Commit(); err != nil {
				s.t.Error(err)
			}
		})
	}
}

// adopt starts an adopter, which ends by itself after the cut.
func (s *store) adopt(name string, from *store, args ...string) *process {
	args = append([]string{"adopt", "start", name, "--yes", "--endpoints", s.addresses(), "--from", from.addresses()}, args...)
	p := s.run(fmt.Sprint("adopt-", name, "-", time.Since(s.began).Milliseconds()), s.daemon(s.pontoon, args...))
	p.want = false
	return p
}

// checkAdopter fails the test if an adopter has failed. A restart would hide that, by repairing the copy.
func (s *store) checkAdopter(p *process) (ended bool) {
	select {
	case <-p.done:
		if log, _ := os.ReadFile(p.log); !p.cmd.ProcessState.Success() {
			s.t.Fatalf("the adopter has failed:\n%s", log)
		}
		return true
	default:
		return false
	}
}

func (s *store) awaitIdentical(name string, p *process, args ...string) {
	since := time.Now()
	s.await(name+" to be identical", 20*time.Minute, func(ctx context.Context) error {
		s.checkAdopter(p)
		var status struct {
			Adoptions [1]struct {
				IdenticalAt int64
				CaughtUp    time.Time
			}
		}
		out, err := s.admin(ctx, append([]string{"adopt", "status", name, "-o", "json"}, args...)...)
		err = cmp.Or(err, json.Unmarshal(out, &status))
		if a := status.Adoptions[0]; err == nil && (a.IdenticalAt == 0 || a.CaughtUp.Before(since)) {
			err = errors.New(string(out))
		}
		return err
	})
}

// cut returns how long neither side accepted writes.
func (s *store) cut(args ...string) time.Duration {
	began := time.Now()
	out, err := s.admin(s.t.Context(), append([]string{"adopt", "cut", "--yes", "--keep-history=5s", "-o", "json"}, args...)...)
	must(s.t, err)
	var result struct{ PauseSeconds float64 }
	must(s.t, json.Unmarshal(out, &result))
	s.t.Logf("the cut paused writes for %.2f s, and the command took %.2f s", result.PauseSeconds, time.Since(began).Seconds())
	return time.Duration(result.PauseSeconds * float64(time.Second))
}

// contents lists the keys of a prefix with their leases' TTLs, and then the keys of its locks by rank.
func (s *store) contents(prefix string) (lines []string) {
	all, err := s.client.Get(s.t.Context(), prefix, clientv3.WithPrefix())
	must(s.t, err)
	locks := map[int64]string{}
	for _, kv := range all.Kvs {
		line := fmt.Sprintf("%s=%q", kv.Key[len(prefix):], kv.Value)
		if kv.Lease != 0 {
			l, err := s.client.TimeToLive(s.t.Context(), clientv3.LeaseID(kv.Lease))
			must(s.t, err)
			line += fmt.Sprintf(" lease %x of %d s", kv.Lease, l.GrantedTTL)
			locks[kv.CreateRevision] = line
		}
		lines = append(lines, line)
	}
	for _, created := range slices.Sorted(maps.Keys(locks)) {
		lines = append(lines, locks[created])
	}
	return lines
}

func checkEqual(t *testing.T, got, want []string) {
	t.Helper()
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Fatalf("line %d is %s, expected %s", i, got[i], want[i])
		}
	}
	if len(got) != len(want) || len(want) == 0 {
		t.Fatalf("there are %d lines, expected %d", len(got), len(want))
	}
}

// repeat calls f in the background until it is stopped, which does not interrupt a call.
func (s *store) repeat(interval time.Duration, f func(ctx context.Context, i int)) (stop func()) {
	running, cancel := context.WithCancel(s.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := 0; pause(running, interval); i++ {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			f(ctx, i)
			cancel()
		}
	})
	stop = func() { cancel(); wg.Wait() }
	s.t.Cleanup(stop)
	return stop
}

// queueForLock writes the key of a waiter as etcd's mutex does. Its lease ID is random, so key order is not rank order.
func (s *store) queueForLock(ctx context.Context, lock string) error {
	id := rand.Int64()
	_, err := clientv3.RetryLeaseClient(s.client).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 3000 + id%100})
	if err == nil {
		_, err = s.client.Put(ctx, fmt.Sprintf("%s/%x", lock, id), "", clientv3.WithLease(clientv3.LeaseID(id)))
	}
	return err
}

// disposable lets a copy follow churn, which compacts whatever an interrupted adopter has missed.
const disposable = "--accept-deletions"

// churn makes one change. Errors do not matter, because the final state is read from the source.
func (s *store) churn(ctx context.Context, i int) {
	key := fmt.Sprintf("/app/k/%07d", rand.IntN(6000))
	switch {
	case i%100 == 99:
		if resp, err := s.client.Delete(ctx, key, clientv3.WithRange(key[:len(key)-3]+"3")); err == nil {
			_, _ = s.client.Compact(ctx, resp.Header.Revision)
		}
	case i%10 == 0:
		_ = s.queueForLock(ctx, "/app/lock")
	case revokes(i):
		if holder, err := s.client.Get(ctx, "/app/lock/", clientv3.WithFirstCreate()...); err == nil && holder.Count > 10 {
			_, _ = s.client.Revoke(ctx, clientv3.LeaseID(holder.Kvs[0].Lease))
		}
	default:
		_, _ = s.client.Put(ctx, key, fmt.Sprint(i))
	}
}

// revokes reports whether a step of churn may revoke a lease.
func revokes(step int) bool { return step%12 == 1 }

func (s *store) churnWithoutRevoking(ctx context.Context, i int) {
	if !revokes(i) {
		s.churn(ctx, i)
	}
}

// TestAdoptUnderFaults kills the adopter, the source's leader and nodes of the destination, while the source compacts.
func TestAdoptUnderFaults(t *testing.T) {
	needReleases(t)
	shared := startStore(t, "/3.5/k/0003", "/3.7/k/0003", "/pontoon/k/0003", "p")
	for _, release := range []string{"3.5", "3.7", "pontoon"} {
		t.Run(release, func(t *testing.T) {
			s, name, as := new(*shared), strings.ReplaceAll(release, ".", "-"), "/"+release+"/"
			s.t = t
			src := s.another(name, release, 3)
			src.start()
			src.fill("/app/k/", 5000)
			stop := src.repeat(10*time.Millisecond, src.churn)
			start := func() *process { return s.adopt(name, src, "--prefix=/app/", "--as="+as, "--rate=256KiB", disposable) }
			adopter := start()
			time.Sleep(7 * time.Second) // about when the copy begins
			for _, fault := range rand.Perm(3 * *faultRounds) {
				time.Sleep(rand.N(3 * time.Second))
				if s.checkAdopter(adopter); fault%3 == 0 {
					adopter.kill()
					time.Sleep(rand.N(time.Second))
					adopter = start()
					continue
				}
				victim := s.Nodes[rand.IntN(nodes)]
				if fault%3 == 1 {
					victim = src.leader()
				}
				must(t, victim.Kill())
				time.Sleep(rand.N(2 * time.Second))
				s.restart(victim)
			}
			if s.awaitIdentical(name, adopter); release == "3.5" {
				stop()
				s.cut(name, "--writers-stopped", disposable)
			} else {
				if release == "pontoon" { // its fence permits revocations, which would change the source after the cut
					stop()
					stop = src.repeat(10*time.Millisecond, src.churnWithoutRevoking)
				}
				s.cut(name, "--stop-source", disposable)
				stop()
			}
			checkEqual(t, s.contents(as), src.contents("/app/"))
			s.await("the adopter to end", time.Minute, func(context.Context) error {
				if !s.checkAdopter(adopter) {
					return errors.New("it is running")
				}
				return nil
			})
		})
	}
}

// secure starts a single node with auth, and with a second port that requires a client certificate.
func (s *store) secure() (url string, files transport.TLSInfo) {
	address := s.freeAddress()
	files, err := transport.SelfCert(zap.NewNop(), filepath.Join(s.dir, "tls"), []string{address}, 1, x509.ExtKeyUsageClientAuth)
	must(s.t, err)
	s.Nodes[0].AddFlags("--listen-client-urls="+s.addresses()+",https://"+address, "--cert-file="+files.CertFile,
		"--key-file="+files.KeyFile, "--trusted-ca-file="+files.CertFile, "--client-cert-auth")
	s.start()
	ctx, check := s.t.Context(), func(_ any, err error) { must(s.t, err) }
	for _, user := range []string{"root", "reader"} {
		check(s.client.UserAdd(ctx, user, "secret"))
		check(s.client.RoleAdd(ctx, user))
		check(s.client.UserGrantRole(ctx, user, user))
	}
	check(s.client.RoleGrantPermission(ctx, "reader", "/app/", "/app0", clientv3.PermissionType(clientv3.PermRead)))
	check(s.client.AuthEnable(ctx))
	_ = s.client.Close()
	s.client, err = clientv3.New(clientv3.Config{Endpoints: s.Endpoints(), Username: "root", Password: "secret", Logger: zap.NewNop()})
	must(s.t, err)
	return "https://" + address, files
}

// TestAdoptSecurely uses TLS and auth on both sides. Until the cut, the adopter may only read its prefix of the source.
func TestAdoptSecurely(t *testing.T) {
	needReleases(t)
	s := newStore(t, nodes).another("destination", "pontoon", 1)
	url, files := s.secure()
	s.Nodes[0].Client = url
	login := []string{"--user=root:secret", "--cacert=" + files.CertFile, "--cert=" + files.CertFile, "--key=" + files.KeyFile}
	for _, release := range []string{"3.5", "3.7"} {
		name := strings.ReplaceAll(release, ".", "-")
		src := s.another(name, release, 1)
		url, files := src.secure()
		src.fill("/app/k/", 300)
		stop := src.repeat(10*time.Millisecond, src.churn)
		adopter := s.adopt(name, src, append(login, "--prefix=/app/", "--as="+name, "--from="+url, "--from-user=reader:secret", disposable,
			"--from-cacert="+files.CertFile, "--from-cert="+files.CertFile, "--from-key="+files.KeyFile)...)
		s.awaitIdentical(name, adopter, login...)
		must(t, src.Nodes[0].Kill()) // it forgets its tokens
		src.restart(src.Nodes[0])
		s.awaitIdentical(name, adopter, login...)
		s.cut(append(login, name, "--stop-source", "--from-user=root:secret", disposable)...)
		stop()
		checkEqual(t, s.contents(name), src.contents("/app/"))
	}
	if state := strings.Join(s.contents("pontoon:adopt/"), ""); strings.Contains(state, "secret") {
		t.Errorf("a password is stored: %s", state)
	}
}

// TestAdoptAfterFailures lets a cut fail after it has stopped the source, aborts, and adopts a snapshot instead.
func TestAdoptAfterFailures(t *testing.T) {
	needReleases(t)
	s := startStore(t, "p")
	for _, release := range []string{"3.5", "3.7", "pontoon"} {
		name := strings.ReplaceAll(release, ".", "-") + "-copy"
		src := s.another(name, release, 1)
		src.start()
		for i := range 150 {
			src.churn(t.Context(), i)
		}
		s.awaitIdentical(name, s.adopt(name, src, "--as="+name))
		unstoppable := s.another(name+"-other", "pontoon", 3)
		unstoppable.start()
		s.awaitIdentical("z"+name, s.adopt("z"+name, unstoppable, "--as=z"+name))
		must(t, unstoppable.Nodes[2].Kill()) // it cannot confirm a fence
		_, err := s.admin(t.Context(), "adopt", "cut", name, "z"+name, "--stop-source", "--keep-history=0", "--yes")
		if err == nil || !strings.Contains(err.Error(), "nothing was cut: failed to stop the source") {
			t.Fatalf("the cut returns %v", err)
		}
		src.fill("/reopened/", 300)
		unstoppable.Stop()
		s.cut("z"+name, "--force")

		stream, err := src.client.SnapshotWithVersion(t.Context())
		must(t, err)
		file, err := io.ReadAll(stream.Snapshot)
		must(t, cmp.Or(err, stream.Snapshot.Close()))
		_, err = s.admin(t.Context(), "adopt", "abort", name, "--yes")
		must(t, err)
		_, err = s.admin(t.Context(), "adopt", "start", name, "--as="+name, "--from-snapshot="+s.write(name+".db", string(file)), "--yes")
		must(t, err)
		s.cut(name)
		checkEqual(t, s.contents(name), src.contents(""))
	}
}

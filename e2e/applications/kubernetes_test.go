package applications

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var pods = flag.Int("applications.pods", 2000, "number of pods in TestKubernetes, a multiple of 40")

const (
	adminToken = "admin"
	namespaces = 10
	phaseLimit = 8 * time.Minute

	kubeconfig = `{"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"clusters": [{"name": "test", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
		"users": [{"name": "test", "user": {"token": %q}}],
		"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}`
	namespaceJSON  = `{"metadata": {"name": "ns-%d", "labels": {"load": "1"}}}`
	deploymentJSON = `{"metadata": {"name": %[1]q}, "spec": {"replicas": 0, "selector": {"matchLabels": {"app": %[1]q}},
		"template": {"metadata": {"labels": {"app": %[1]q}}, "spec": {"containers": [{"name": "c", "image": "none"}]}}}}`
)

var deployments = []string{"web", "db"} // in each namespace

// TestKubernetes runs two apiservers, the controller manager and the scheduler. Deployments grow while ranges split,
// the leader is killed and a node joins. Then their namespaces are deleted.
func TestKubernetes(t *testing.T) {
	splits := []string{
		"/registry/d", "/registry/events/", "/registry/leases/", "/registry/m", "/registry/pods/",
		"/registry/pods/ns-3/", "/registry/pods/ns-6/", "/registry/r", "/registry/s",
	}
	s := startStore(t, splits...)
	s.configure("splitBytes=1MiB", "splitLoad=30", "moveAgainAfter=20s")
	a, b := startControlPlane(s)
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait) // the test's context ends first
	clients.Go(func() { kubelets{b}.run(t.Context()) })
	clients.Go(func() { checkLists(t, a, b) })

	request(s, "namespaces and deployments", func(ctx context.Context, ns int) {
		a.insist(ctx, http.MethodPost, "/api/v1/namespaces", fmt.Sprintf(namespaceJSON, ns))
		for _, name := range deployments {
			a.insist(ctx, http.MethodPost, deploymentsIn(ns), fmt.Sprintf(deploymentJSON, name))
		}
	})
	scale(s, a, *pods/2)
	awaitPods(s, a, *pods/2)

	scale(s, a, *pods)
	leader := s.leader()
	must(t, leader.Kill())
	time.Sleep(15 * time.Second) // the control plane works without it
	s.restart(leader)
	s.grow()
	awaitPods(s, a, *pods)
	s.awaitRanges(len(splits) + 2) // at least one has split

	request(s, "deletion requests", func(ctx context.Context, ns int) {
		a.insist(ctx, http.MethodDelete, fmt.Sprint("/api/v1/namespaces/ns-", ns), "")
	})
	s.await("the namespaces to disappear", phaseLimit, func(ctx context.Context) error {
		var list struct{ Items []struct{} }
		if err := a.get(ctx, "/api/v1/namespaces?labelSelector=load", &list); err != nil || len(list.Items) == 0 {
			return err
		}
		return fmt.Errorf("%d are left", len(list.Items))
	})
	awaitPods(s, a, 0)
	s.reportMoves()
}

// reportMoves logs what rebalancing has done during the test.
func (s *store) reportMoves() {
	s.t.Helper()
	type totals struct{ Steps, Copies, CopiedBytes uint64 }
	var plan struct {
		History struct {
			Text    string
			LastDay totals
			Causes  []struct {
				Cause   string
				LastDay totals
			}
		}
	}
	out, err := s.admin(s.t.Context(), "balance", "plan", "-o", "json")
	must(s.t, cmp.Or(err, json.Unmarshal(out, &plan)))
	report := func(name string, t totals) {
		s.t.Logf("rebalancing, %s: %d steps, %d copies, %.1f MiB", name, t.Steps, t.Copies, float64(t.CopiedBytes)/(1<<20))
	}
	for _, c := range plan.History.Causes {
		report(c.Cause, c.LastDay)
	}
	report("total", plan.History.LastDay)
	s.t.Log("the cluster is", plan.History.Text)
	if plan.History.LastDay.Steps == 0 {
		s.t.Error("no step is on record, although a range has split")
	}
}

// signingKey returns the path of the key for service account tokens.
func (s *store) signingKey() string {
	key := filepath.Join(s.dir, "key.pem")
	if _, err := os.Stat(key); err == nil {
		return key
	}
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	must(s.t, err)
	block := pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(private)}
	return s.write("key.pem", string(pem.EncodeToMemory(&block)))
}

func (s *store) apiserver(name, address string, args ...string) (api, *process) {
	key, tokens := s.signingKey(), s.write("tokens", adminToken+",admin,1,system:masters\n")
	host, port, _ := strings.Cut(address, ":")
	p := s.run(name, s.daemon("kube-apiserver", append([]string{
		"--bind-address=" + host, "--secure-port=" + port, "--cert-dir=" + name,
		"--advertise-address=" + host, "--endpoint-reconciler-type=none", // Endpoints cannot have a loopback address
		"--service-cluster-ip-range=10.0.0.0/16", "--token-auth-file=" + tokens, "--authorization-mode=RBAC",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=" + key,
		"--service-account-signing-key-file=" + key,
		// Compactions and lease expiries must happen during the test.
		"--etcd-compaction-interval=40s", "--event-ttl=60s", "--lease-reuse-duration-seconds=20",
	}, args...)...))
	server := api("https://" + address)
	s.await(name, 3*time.Minute, server.serves("/readyz"))
	return server, p
}

// startControlPlane returns the two apiservers. No component has a cloud provider, a webhook or an aggregated API,
// so they only connect to each other and to the store.
func startControlPlane(s *store) (a, b api) {
	component := func(program string, server api, args ...string) {
		config := s.write(program+".conf", fmt.Sprintf(kubeconfig, server, adminToken))
		s.run(program, s.daemon(program, append(args, "--kubeconfig="+config, "--secure-port=0",
			"--kube-api-qps=200", "--kube-api-burst=300",
			"--leader-elect-lease-duration=40s", "--leader-elect-renew-deadline=30s")...))
	}
	a, _ = s.apiserver("apiserver-a", s.freeAddress(), "--etcd-servers="+s.addresses())
	b, _ = s.apiserver("apiserver-b", s.freeAddress(), "--etcd-servers="+s.addresses())
	// The controller manager creates the directory of volume plugins, by default below /usr.
	component("kube-controller-manager", a, "--service-account-private-key-file="+s.signingKey(), "--flex-volume-plugin-dir=plugins")
	component("kube-scheduler", b)
	return a, b
}

func deploymentsIn(ns int) string {
	return fmt.Sprintf("/apis/apps/v1/namespaces/ns-%d/deployments", ns)
}

// request calls send for each namespace. It starts over if they do not all finish in time.
func request(s *store, what string, send func(ctx context.Context, ns int)) {
	s.t.Helper()
	s.await(what, 2*time.Minute, func(ctx context.Context) error {
		for ns := range namespaces {
			send(ctx, ns)
		}
		return ctx.Err()
	})
}

func scale(s *store, server api, total int) {
	patch := fmt.Sprintf(`{"spec": {"replicas": %d}}`, total/namespaces/len(deployments))
	request(s, "scaling requests", func(ctx context.Context, ns int) {
		for _, name := range deployments {
			server.insist(ctx, http.MethodPatch, deploymentsIn(ns)+"/"+name, patch)
		}
	})
}

// awaitPods waits until the deployments have a number of ready pods, and the store has exactly those.
func awaitPods(s *store, server api, want int) {
	s.t.Helper()
	s.await(fmt.Sprint(want, " pods"), phaseLimit, func(ctx context.Context) error {
		var list struct {
			Items []struct{ Status struct{ ReadyReplicas int } }
		}
		if err := server.get(ctx, "/apis/apps/v1/deployments", &list); err != nil {
			return err
		}
		ready := 0
		for _, d := range list.Items {
			ready += d.Status.ReadyReplicas
		}
		stored, err := s.client.Get(ctx, "/registry/pods/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && (ready != want || stored.Count != int64(want)) {
			return fmt.Errorf("%d are ready, and %d are stored", ready, stored.Count)
		}
		return err
	})
}

// checkLists writes through one apiserver and lists through the other until the test ends. A list is answered from
// the watch cache, which trusts the store's progress notifications, and must include the write.
func checkLists(t *testing.T, writer, reader api) {
	const path = "/api/v1/namespaces/default/configmaps"
	ctx, checked, failed, slowest := t.Context(), 0, 0, time.Duration(0)
	writer.insist(ctx, http.MethodPost, path, `{"metadata": {"name": "probe"}}`)
	for round := 0; pause(ctx, 300*time.Millisecond); round++ {
		var list struct {
			Items []struct {
				Data struct {
					Round int `json:",string"`
				}
			}
		}
		began := time.Now()
		err := writer.send(ctx, http.MethodPatch, path+"/probe", fmt.Sprintf(`{"data": {"round": "%d"}}`, round))
		if err == nil {
			err = reader.get(ctx, path+"?fieldSelector=metadata.name%3Dprobe", &list)
		}
		switch {
		case ctx.Err() != nil:
		case err != nil:
			failed++
			t.Logf("round %d: %v", round, err)
		case len(list.Items) != 1 || list.Items[0].Data.Round != round:
			t.Errorf("stale list after round %d: %+v", round, list.Items)
		default:
			checked, slowest = checked+1, max(slowest, time.Since(began))
		}
	}
	t.Logf("%d lists included the preceding write, and %d rounds failed; the slowest took %v", checked, failed, slowest)
	if checked <= 10*failed {
		t.Error("want more than ten successful rounds for each failed one")
	}
}

package main

import (
	"bufio"
	"crypto/rand"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// shownPlacement is a part of the JSON output of tenant show.
type shownPlacement struct {
	State               string
	Endpoints, Commands []string
}

// awaitPlacement runs tenant show as the host's user until the tenant's placement satisfies a condition.
func (h tenantHost) awaitPlacement(tenant string, done func(shownPlacement) bool) shownPlacement {
	h.t.Helper()
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		var shown struct{ Placement shownPlacement }
		printed, _ := h.output("tenant", "show", tenant, "-o=json", "--user="+h.cli.Username+":pw")
		h.must(nil, json.Unmarshal([]byte(printed), &shown))
		if done(shown.Placement) {
			return shown.Placement
		}
		if time.Since(began) > 2*time.Minute {
			h.t.Fatalf("the placement stays at %+v", shown.Placement)
		}
	}
}

// receivedFromPeers returns the bytes that the node of an endpoint has received from other nodes.
func (h tenantHost) receivedFromPeers(endpoint string) (total float64) {
	h.t.Helper()
	resp, err := http.Get(endpoint + "/metrics")
	h.must(resp, err)
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		name, value, _ := strings.Cut(lines.Text(), " ")
		if strings.HasPrefix(name, "etcd_network_peer_received_bytes_total{") {
			bytes, err := strconv.ParseFloat(value, 64)
			h.must(bytes, err)
			total += bytes
		}
	}
	h.must(nil, lines.Err())
	return total
}

// forwardedShare gets a large value through an endpoint as a tenant. It returns about the share of the gets whose value
// has come from another node.
func (h tenantHost) forwardedShare(endpoint, tenant, key string) float64 {
	h.t.Helper()
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Username: tenant, Password: "pw", Logger: zap.NewNop()})
	h.must(cli, err)
	defer cli.Close()
	before, read := h.receivedFromPeers(endpoint), 0
	for range 40 {
		resp, err := cli.Get(h.t.Context(), key)
		h.must(resp, err)
		read += len(resp.Kvs[0].Value)
	}
	return (h.receivedFromPeers(endpoint) - before) / float64(read)
}

// An operator pastes the commands that tenant show suggests. The endpoints that it then prints serve the tenant's gets
// from their own replicas, while the other nodes forward them.
func TestTenantEndpointsDoNotForward(t *testing.T) {
	longtest.Skip(t)
	d := startDev(t, "--nodes=5")
	defer d.Stop(t)
	root := tenantHost{&backupRun{t, d.Client(t)}, t.TempDir()}
	for user, role := range map[string]string{"root": "root", "oncall": auth.OperatorRole} {
		root.must(root.cli.UserAdd(t.Context(), user, "pw"))
		root.must(root.cli.UserGrantRole(t.Context(), user, role))
	}
	root.must(root.cli.AuthEnable(t.Context()))
	root = root.as("root")
	root.run(0, "balance settings replicas=3 --yes", "")
	root.create("blue")
	blue, oncall := root.as("blue"), root.as("oncall")
	value := make([]byte, 256<<10)
	_, _ = rand.Read(value) // incompressible
	blue.put("k", string(value))
	blue.run(1, "tenant show blue", "permission denied")

	const threeLabelsAndRule = 4
	suggested := oncall.awaitPlacement("blue", func(p shownPlacement) bool { return len(p.Commands) == threeLabelsAndRule })
	if len(suggested.Endpoints) > 0 {
		t.Errorf("without a rule, it has the endpoints %v", suggested.Endpoints)
	}
	for _, args := range cmdtest.Paste(t, "  "+strings.Join(suggested.Commands, "\n  ")) {
		oncall.does(0, append(args, "--yes", "--user=oncall:pw")...)
	}
	pinned := oncall.awaitPlacement("blue", func(p shownPlacement) bool { return p.State == "pinned" })
	if len(pinned.Endpoints) != 3 || len(pinned.Commands) > 0 {
		t.Fatalf("got %+v, want three endpoints and no commands", pinned)
	}
	oncall.run(0, "tenant show blue", "Endpoints: +"+strings.Join(pinned.Endpoints, ","))

	members, err := root.cli.MemberList(t.Context())
	root.must(members, err)
	for _, m := range members.Members {
		endpoint := m.ClientURLs[0]
		printed := slices.Contains(pinned.Endpoints, endpoint)
		share := root.forwardedShare(endpoint, "blue", "k")
		t.Logf("%s has forwarded %.2f of the gets", m.Name, share)
		if printed && share > 0.25 || !printed && share < 0.75 {
			t.Errorf("%s is among the tenant's endpoints: %v, but has forwarded %.2f of the gets", m.Name, printed, share)
		}
	}
}

package node

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (p *pods) enableAuth() {
	ctx, users := auth.AsNode(p.t.Context()), p.ms[0].n.Auth()
	checked(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "p"}))
	checked(users.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	checked(users.AuthEnable(ctx, &pb.AuthEnableRequest{}))
}

// wantRefusal starts a node, which must neither join nor bootstrap.
func (p *pods) wantRefusal(m *machine, cause string) {
	p.t.Helper()
	err := p.run(m)
	if err == nil || !strings.Contains(err.Error(), cause) || !strings.Contains(err.Error(), "etcdctl member add") {
		p.t.Fatalf("%s: got %v, want a refusal with %q", m.cfg.Name, err, cause)
	}
}

// startProtected starts three of five nodes, and enables auth.
func startProtected(t *testing.T, configure func(*Config)) *pods {
	p := newPods(t, 5)
	for _, m := range p.ms[:3] {
		m.cfg.BcryptCost = 4
		configure(m.cfg)
	}
	p.startOnly(p.ms[:3])
	p.enableAuth()
	return p
}

func TestStrayNodeIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProtected(t, func(c *Config) { c.InitialClusterToken = "production" })
		stray, added := p.ms[3], p.ms[4]
		p.wantRefusal(stray, "the node has no --initial-cluster-token")
		stray.cfg.InitialClusterToken = "staging"
		p.wantRefusal(stray, "another --initial-cluster-token")

		ctx := auth.AsNode(t.Context())
		if members := checked(p.ms[0].n.Cluster().MemberList(ctx, &pb.MemberListRequest{Linearizable: true})).Members; len(members) != 3 {
			t.Errorf("the members are %v", members)
		}
		records := checked(p.ms[0].n.Admin().Audit(ctx, &pontoonpb.AuditRequest{Method: "MemberJoin"})).Lines
		if !slices.ContainsFunc(records, func(line []byte) bool { return strings.Contains(string(line), `"outcome":"refused"`) }) {
			t.Errorf("no refusal is among the records %s", records)
		}

		stray.cfg.InitialClusterToken = "production"
		noError(t, p.run(stray))
		checked(p.ms[0].n.AddMember(ctx, added.cfg.Name, urlStrings(added.cfg.AdvertisePeerURLs)))
		noError(t, p.run(added))
	})
}

// TestDevelopmentClusterNeedsNoToken has the settings of `pontoon dev`.
func TestDevelopmentClusterNeedsNoToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProtected(t, func(c *Config) { c.InitialClusterToken, c.JoinWithoutToken = "dev", true })
		p.ms[4].cfg.InitialClusterToken = "staging"
		p.wantRefusal(p.ms[4], "another --initial-cluster-token")
		noError(t, p.run(p.ms[3]))
	})
}

// TestReplacedNodeAfterTokenChange: a cluster that began without a token is given one, node by node. A listed node that
// has lost its disk derives another cluster ID from it. It must not bootstrap that cluster, whether or not it is refused.
func TestReplacedNodeAfterTokenChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProtected(t, func(*Config) {})
		first := p.ms[0].n.id
		replaced := p.ms[2]
		old := replaced.n.ID()
		p.stop(replaced)
		time.Sleep(10 * time.Second)
		p.giveUp(old)
		replaced.cfg.FS = vfs.NewMem()
		for _, token := range []string{bootstrap.DefaultToken, "new"} {
			replaced.cfg.InitialClusterToken = token
			p.wantRefusal(replaced, "this member has no --initial-cluster-token")
		}

		p.stop(p.ms[1])
		p.ms[1].cfg.InitialClusterToken = "new"
		noError(t, p.run(p.ms[1]))
		noError(t, p.run(replaced))
		if got := replaced.n.id.WireID(); got != first.WireID() {
			t.Errorf("the node is in cluster %x, want %x", got, first.WireID())
		}
	})
}

// TestTokenAndCertificates: certificates of clients call for a token, unless peers need one too.
func TestTokenAndCertificates(t *testing.T) {
	n := &Node{cfg: Default()}
	n.cfg.ClientTLS.ClientCertAuth = true
	if !checked(n.joinNeedsToken(t.Context())) {
		t.Error("no token is needed, although only clients need a certificate")
	}
	n.cfg.ListenPeerURLs, n.cfg.PeerTLS.ClientCertAuth = mustURL(t, "https://127.0.0.1:2380"), true
	if checked(n.joinNeedsToken(t.Context())) {
		t.Error("a token is needed, although peers need a certificate")
	}
}

package applications

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	asRoot      = "--user=root:secret"
	secretsPath = "/api/v1/namespaces/default/secrets"
	// aesgcm authenticates a Secret's etcd key, so it cannot be read under another prefix.
	encryptionJSON = `{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [
		{"resources": ["secrets"], "providers": [{"aesgcm": {"keys": [{"name": "k", "secret": %q}]}}]}]}`
)

// certify writes NAME.crt and NAME.key, and returns the certificate, which is self-signed.
func (s *store) certify(name string) string {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	must(s.t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(24 * time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	must(s.t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	must(s.t, err)
	cert := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	s.write(name+".crt", cert)
	s.write(name+".key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	return cert
}

// host starts the nodes with a second port for client certificates, and gives each tenant the namespace /NAME/.
func (s *store) host(tenants ...string) (urls []string) {
	trusted, server := s.certify("server"), filepath.Join(s.dir, "server")
	for _, name := range tenants {
		trusted += s.certify(name)
	}
	for i, n := range s.Nodes {
		urls = append(urls, "https://"+s.freeAddress())
		n.AddFlags("--listen-client-urls="+n.Client+","+urls[i], "--cert-file="+server+".crt", "--key-file="+server+".key",
			"--trusted-ca-file="+s.write("trusted.crt", trusted), "--client-cert-auth")
	}
	s.start()
	ctx, check := s.t.Context(), func(_ any, err error) { must(s.t, err) }
	for _, name := range append(tenants, "root") {
		check(s.client.UserAdd(ctx, name, "secret"))
		check(s.client.RoleAdd(ctx, name))
		check(s.client.UserGrantRole(ctx, name, name))
		check(s.client.RoleGrantPermission(ctx, name, "/"+name+"/", "/"+name+"0", clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	check(s.client.AuthEnable(ctx))
	for _, name := range tenants {
		check(s.admin(ctx, "tenant", "namespace", "set", name, "/"+name+"/", "--yes", asRoot))
	}
	_ = s.client.Close()
	s.client = s.login("root")
	return urls
}

// controlPlane is an apiserver that changes stores. Its informer keeps its resource version throughout.
type controlPlane struct {
	api
	s                         *store
	name, address, encryption string
	process                   *process
	informer                  informer
	rounds                    int
	secrets                   []string // as acknowledged
}

func (s *store) newControlPlane(name string) *controlPlane {
	key := base64.StdEncoding.EncodeToString([]byte(rand.Text()[:16]))
	return &controlPlane{s: s, name: name, address: s.freeAddress(), encryption: s.write(name+".json", fmt.Sprintf(encryptionJSON, key))}
}

// start runs the apiserver. Only the flags in etcd differ between its starts.
func (c *controlPlane) start(where string, etcd ...string) {
	c.api, c.process = c.s.apiserver(c.name+"-on-"+where, c.address,
		append(etcd, "--etcd-prefix=/registry", "--event-ttl=1h", "--encryption-provider-config="+c.encryption)...)
	c.s.await("the default namespace", time.Minute, c.serves("/api/v1/namespaces/default"))
}

// load writes, lists and watches until it is stopped, and reports each result. All control planes use the same object names.
func (c *controlPlane) load(report func(error)) (stop func()) {
	stopWatch := c.s.repeat(100*time.Millisecond, func(ctx context.Context, _ int) { report(c.informer.watch(ctx, c.api)) })
	stopWrites := c.s.repeat(200*time.Millisecond, func(ctx context.Context, _ int) { report(c.write(ctx)) })
	return func() { stopWrites(); stopWatch() }
}

func (c *controlPlane) write(ctx context.Context) error {
	c.rounds++
	name := fmt.Sprint("o", c.rounds)
	err := c.send(ctx, http.MethodPost, secretsPath, fmt.Sprintf(`{"metadata": {"name": %q}, "stringData": {"owner": %q}}`, name, c.name))
	if err == nil {
		c.secrets = append(c.secrets, name)
	}
	event := fmt.Sprintf(`{"metadata": {"name": %q}, "involvedObject": {"namespace": "default"}}`, name)
	return cmp.Or(err, c.createConfigMap(ctx, name), c.send(ctx, http.MethodPost, eventsPath, event), c.serves(secretsPath+"?limit=5")(ctx))
}

// check verifies, without load, that the apiserver can write, reads all its Secrets and no others, and updates its informer.
func (c *controlPlane) check() {
	t := c.s.t
	must(t, c.write(t.Context()))
	var list struct {
		Items []struct {
			namedObject
			Data struct{ Owner []byte }
		}
	}
	must(t, c.get(t.Context(), secretsPath, &list))
	owners := map[string]string{}
	for _, secret := range list.Items {
		owners[secret.Metadata.Name] = string(secret.Data.Owner)
	}
	for _, name := range slices.AppendSeq(slices.Clone(c.secrets), maps.Keys(owners)) {
		if owners[name] != c.name {
			t.Fatalf("%s reads %q from Secret %s", c.name, owners[name], name)
		}
	}
	c.s.await(fmt.Sprintf("the informer of %s, which reads %d Secrets", c.name, len(owners)), time.Minute, func(ctx context.Context) error {
		return cmp.Or(c.informer.watch(ctx, c.api), c.informer.converged(ctx, c.api))
	})
}

// moveIn starts the apiserver on an etcd, adopts that under load, and restarts the apiserver in its namespace.
func (c *controlPlane) moveIn(urls []string) {
	s, src := c.s, c.s.another(c.name, "3.7", 1)
	src.start()
	c.start("source", "--etcd-servers="+src.addresses())
	must(s.t, c.write(s.t.Context()))
	stop := c.load(func(error) {}) // writes fail from the cut on
	s.awaitIdentical(c.name, s.adopt(c.name, src, "--prefix=/registry/", "--for-user="+c.name, asRoot), asRoot)
	s.cut(c.name, "--stop-source", "--max-pause=2m", asRoot) // TestAdoptKubernetes checks the pause
	stop()
	c.process.kill()
	src.Stop()
	c.start("pontoon", "--etcd-servers="+strings.Join(urls, ","),
		"--etcd-cafile=server.crt", "--etcd-certfile="+c.name+".crt", "--etcd-keyfile="+c.name+".key")
	c.check()
}

// restoreEtcd starts an etcd from a snapshot file.
func (s *store) restoreEtcd(name, file string) *store {
	etcd := s.another(name, "3.7", 1)
	n, dir := etcd.Nodes[0], filepath.Join(etcd.dir, "restored")
	out, err := s.command(s.t.Context(), filepath.Join(*etcdReleases, "3.7", "etcdutl"), "snapshot", "restore", file,
		"--data-dir="+dir, "--name="+n.Name, "--initial-cluster="+n.Name+"="+n.Peer, "--initial-advertise-peer-urls="+n.Peer).CombinedOutput()
	if err != nil {
		s.t.Fatalf("etcdutl: %v\n%s", err, out)
	}
	n.AddFlags("--data-dir=" + dir)
	etcd.start()
	return etcd
}

// TestAdoptIntoNamespaces moves two apiservers with the same prefix and encrypted Secrets into one cluster. One then leaves
// for an etcd. The other must see no error while its neighbor comes and goes.
func TestAdoptIntoNamespaces(t *testing.T) {
	needReleases(t)
	s := newStore(t, 4, layout("/blue//registry/e", "/blue//registry/s", "/green//registry/e", "p")...)
	urls, blue, green := s.host("blue", "green"), s.newControlPlane("blue"), s.newControlPlane("green")
	report := func(err error) {
		if err != nil {
			t.Errorf("an apiserver in a namespace: %v", err)
		}
	}
	green.moveIn(urls[:2])
	stopGreen := green.load(report)
	blue.moveIn(urls[2:])
	stopBlue := blue.load(report)
	time.Sleep(3 * time.Second)
	stopBlue()
	blue.process.kill()

	ctx, check := t.Context(), func(_ any, err error) { must(t, err) }
	check(s.admin(ctx, "snapshot", "save", "blue.db", "--namespace=/blue/", asRoot))
	data, err := os.ReadFile(filepath.Join(s.dir, "blue.db"))
	must(t, err)
	for text, want := range map[string]bool{"k8s:enc:aesgcm:": true, "/green/": false, "/blue/": false, "$2a$10$": false} {
		if strings.Contains(string(data), text) != want {
			t.Errorf("the file contains %q: %t", text, !want)
		}
	}
	etcd := s.restoreEtcd("destination", "blue.db")
	checkEqual(t, etcd.contents(""), s.contents("/blue/"))
	check(s.client.UserDelete(ctx, "blue"))
	leases, err := etcd.client.Leases(ctx)
	must(t, err)
	for _, l := range leases.Leases { // one of the neighbor's would delete its Events
		check(s.client.Revoke(ctx, l.ID))
	}
	check(s.client.Delete(ctx, "/blue/", clientv3.WithPrefix()))
	blue.start("destination", "--etcd-servers="+etcd.addresses())
	blue.check()
	must(t, cmp.Or(blue.serves(eventsPath+"/o1")(ctx), green.serves(eventsPath+"/o1")(ctx)))
	stopGreen()
	green.check()
}

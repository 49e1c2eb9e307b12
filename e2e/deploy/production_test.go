package deploy

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	certmanagerv1 "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	networkingv1 "k8s.io/api/networking/v1"
)

const (
	productionFile = chart + "/values-production.yaml"
	// supplied replaces the placeholders of that file.
	supplied = "size.storageClass=zonal,config.audit-reads=/secrets/,backup.recipients[0]=" + recipient + "," + scheduledBackups
	// simulated adapts it to a Kubernetes without operators or S3.
	simulated = supplied + ",tls.certManager=false,monitoring.enabled=false,backup.credentialsSecret="
	withCRL   = "config.client-crl-file=/crl/clients.crl,extraVolumes[0].name=crl,extraVolumes[0].secret.secretName=pontoon-crl," +
		"extraVolumeMounts[0].name=crl,extraVolumeMounts[0].mountPath=/crl"

	rootPassword, clusterToken = "example password", "example-token"
)

// TestProductionValues checks the items of the checklist that the scenarios cannot observe.
func TestProductionValues(t *testing.T) {
	objects := render(t, "--values", productionFile, "--set", supplied)
	set := find[*appsv1.StatefulSet](objects)[0]
	issuers := map[string]string{}
	for _, cert := range find[*certmanagerv1.Certificate](objects) {
		issuers[cert.Spec.SecretName] = cert.Spec.IssuerRef.Name
	}
	for _, c := range []struct {
		got  any
		want string
	}{
		{issuers, `{"pontoon-ca":"pontoon-self-signed","pontoon-clients":"pontoon-ca","pontoon-nodes":"pontoon-peer-ca","pontoon-peer-ca":"pontoon-self-signed"}`},
		{find[*certmanagerv1.Issuer](objects), `"ca":{"secretName":"pontoon-peer-ca"}`},
		{variables(t, set), `"PONTOON_AUTO_COMPACTION_RETENTION=1h"`},
		{set.Spec.Template, `"PONTOON_INITIAL_CLUSTER_TOKEN","valueFrom":{"secretKeyRef":{"name":"pontoon-auth","key":"token"}}`},
		{find[*networkingv1.NetworkPolicy](objects)[0].Spec.Ingress[1].From, `[{"podSelector":{"matchLabels":{"pontoon-client":"true"}}},` +
			`{"podSelector":{"matchLabels":{"pontoon-client":"true"}},"namespaceSelector":{"matchLabels":{"pontoon-client":"true"}}}]`},
		{find[*batchv1.Job](objects), `"--recipient"`},
		{find[*monitoringv1.PrometheusRule](objects), `PontoonBackupFailing`},
	} {
		if got, err := json.Marshal(c.got); err != nil || !strings.Contains(string(got), c.want) {
			t.Errorf("no %s in %s: %v", c.want, got, err)
		}
	}
	for missing, name := range map[string]string{
		"size.storageClass": "storageClass", "config.audit-reads": "audit-reads", "backup.recipients": "recipients", "backup.location": "location",
	} {
		others := slices.DeleteFunc(strings.Split(supplied, ","), func(value string) bool { return strings.HasPrefix(value, missing) })
		_, err := helmTemplate(t, chart, "pontoon", "--values", productionFile, "--set", strings.Join(others, ","))
		if _, message, _ := strings.Cut(fmt.Sprint(err), "Error:"); !strings.Contains(message, name) {
			t.Errorf("without %s: %v", missing, err)
		}
	}
}

// provideSecrets creates the Secrets of values-production.yaml, and does the work of cert-manager for every tls.peerCA.
func (c *cluster) provideSecrets() (clients, peers *issuer) {
	issuers := map[string]*issuer{"pontoon-ca": newIssuer(c.t, "pontoon-ca"), "pontoon-peer-ca": newIssuer(c.t, "pontoon-peer-ca")}
	for _, cert := range find[*certmanagerv1.Certificate](render(c.t, "--set=tls.enabled=true,tls.peerCA=prepare")) {
		if !cert.Spec.IsCA {
			c.createSecret(cert.Spec.SecretName, issuers[cert.Spec.IssuerRef.Name].secret(&cert.Spec))
		}
	}
	c.createSecret("pontoon-auth", map[string][]byte{"password": []byte(rootPassword), "token": []byte(clusterToken)})
	clients = issuers["pontoon-ca"]
	c.clientTLS = clients.config(clients.client("")) // it names no user
	return clients, issuers["pontoon-peer-ca"]
}

// revoke stores a CRL with a certificate.
func (c *cluster) revoke(by *issuer, cert *tls.Certificate) {
	now := time.Now()
	crl, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: now, NextUpdate: now.Add(time.Hour),
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: cert.Leaf.SerialNumber, RevocationTime: now}},
	}, by.cert, by.key)
	c.check(err)
	c.createSecret("pontoon-crl", map[string][]byte{"clients.crl": crl})
}

// expectRefusals runs a step that starts n pods, and checks that each refuses an anonymous client. The client connects as
// soon as the pod listens, so its request is among the first that the node serves.
func (c *cluster) expectRefusals(n int, step func()) {
	c.t.Helper()
	_, names := c.size(n)
	results := make(chan error, n)
	for _, name := range names {
		old := c.kubelet.pod(name)
		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			for sleep(ctx, 10*time.Millisecond) {
				if p := c.kubelet.pod(name); p != nil && p != old {
					if conn, err := new(net.Dialer).DialContext(ctx, "tcp", p.ip.String()+":2379"); err == nil {
						return conn, nil
					}
				}
			}
			return nil, ctx.Err()
		}
		client, err := clientv3.New(clientv3.Config{
			Endpoints: []string{"pontoon.pontoon.svc:2379"}, TLS: c.clientTLS, Logger: zap.NewNop(),
			DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: stepTimeout})},
		})
		c.check(err)
		c.kubelet.wg.Go(func() {
			defer client.Close()
			ctx, cancel := context.WithTimeout(c.t.Context(), 2*stepTimeout)
			defer cancel()
			_, err := client.Get(ctx, "/", clientv3.WithSerializable())
			results <- expect(errors.Is(err, rpctypes.ErrUserEmpty), "%s: an anonymous client got %v", name, err)
		})
	}
	step()
	for range n {
		c.check(<-results)
	}
}

func TestClusterProduction(t *testing.T)         { testProduction(t, false) }
func TestClusterProductionRendered(t *testing.T) { testProduction(t, true) }

// testProduction installs values-production.yaml, scales it out and in, and restores its backup.
func testProduction(t *testing.T, rendered bool) {
	c := startCluster(t)
	if c == nil {
		return
	}
	clients, peers := c.provideSecrets()
	revoked := clients.client("root")
	c.revoke(clients, revoked)
	c.rendered, c.valuesFile, c.user, c.password = rendered, productionFile, "root", rootPassword
	c.expectRefusals(3, func() { c.deploy(3, simulated+","+withCRL) })

	first := c.kubelet.pod("pontoon-0")
	c.check(clients.greet(first, 2379, clients.client("root")))
	c.check(expect(clients.greet(first, 2379, revoked) != nil, "a revoked certificate is accepted"))
	c.check(peers.greet(first, 2380, peers.client("pontoon-peer")))
	c.check(expect(peers.greet(first, 2380, clients.client("pontoon-peer")) != nil, "a client's certificate opens the peer port"))
	c.check(expect(slices.Contains(first.env, "PONTOON_INITIAL_CLUSTER_TOKEN="+clusterToken), "the token is not the Secret's"))
	c.list("/secrets/")
	c.eventually(func() error {
		return expect(strings.Contains(c.kubelet.log("pontoon-?"), `"key":"/secrets/"`), "the pods' output has no record of a read")
	})

	load := c.startWorkload("/load/")
	c.scale(5)
	c.scale(3)
	load.finish()

	if rendered { // there is no hook
		c.pontoon("backup", "schedule", "/mnt/backups/old", "--recipient", recipient)
	}
	c.pontoon("backup", "create", "/mnt/backups/old") // encrypted for the schedule's recipient
	c.createSecret("key", map[string][]byte{"identity": []byte(identity)})
	c.valuesFile = productionFile
	c.expectRefusals(4, func() { c.restore(4, simulated+",restore.identitySecret=key,backup.location=/mnt/backups/new") })
	load.checkStored()
}

// TestClusterProductionUpgrade takes a cluster of the latest release, with one CA and with auth, to values-production.yaml.
func TestClusterProductionUpgrade(t *testing.T) {
	c := startWithImages(t, *releasedDir)
	if c == nil {
		return
	}
	clients, peers := c.provideSecrets()
	c.chart = *releasedDir + "/deploy/helm/pontoon"
	c.deploy(3, "tls.enabled=true,tls.certManager=false,size.storageClass=zonal,zones.required=true,"+scheduledBackups)
	c.chart = chart
	first := c.kubelet.pod("pontoon-0")
	for _, args := range [][]string{{"user", "add", "root:" + rootPassword}, {"auth", "enable"}} {
		_, err := first.exec("etcdctl", append(args, "--endpoints=https://"+first.host()+":2379")...)
		c.check(err)
	}
	c.user, c.password = "root", rootPassword
	load := c.startWorkload("/load/")
	c.deploy(3, "image.tag=current,auth.rootPasswordSecret=pontoon-auth")
	c.pontoon("cluster", "finish-upgrade", "--yes")
	load.finish()

	forged := clients.client("pontoon-peer")
	c.check(clients.greet(c.kubelet.pod("pontoon-0"), 2380, forged))
	load = c.startWorkload("/switch/")
	c.rejects("tls.peerCA=switch", "cannot change tls.peerCA")
	c.deploy(3, "tls.peerCA=prepare")
	c.rejects("tls.peerCA=separate", "cannot change tls.peerCA")
	c.deploy(3, "tls.peerCA=switch")
	c.valuesFile = productionFile
	c.deploy(3, simulated)
	load.finish()
	c.check(errors.Join(load.failed...))
	c.check(expect(peers.greet(c.kubelet.pod("pontoon-0"), 2380, forged) != nil, "the clients' CA still opens the peer port"))

	c.scale(4) // with the new token
	c.pontoon("backup", "create", "/mnt/backups/old")
}

package deploy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"path/filepath"
	"testing"
	"time"

	certmanagerv1 "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	"golang.org/x/net/http2"
)

// usages are those that the manifests ask for.
var usages = map[certmanagerv1.KeyUsage]x509.ExtKeyUsage{
	certmanagerv1.UsageServerAuth: x509.ExtKeyUsageServerAuth,
	certmanagerv1.UsageClientAuth: x509.ExtKeyUsageClientAuth,
}

// issuer makes certificates as cert-manager does.
type issuer struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newIssuer(t *testing.T, name string) *issuer {
	i := &issuer{t: t, cert: &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}}
	i.cert, i.key = i.issue(i.cert)
	return i
}

func (i *issuer) issue(c *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	i.t.Helper()
	c.SerialNumber, c.NotBefore, c.NotAfter = big.NewInt(
		time.Now().UnixNano(),
	), time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		i.t.Fatal(err)
	}
	by := i.key
	if by == nil {
		by = key
	}
	raw, err := x509.CreateCertificate(rand.Reader, c, i.cert, &key.PublicKey, by)
	if err != nil {
		i.t.Fatal(err)
	}
	out, err := x509.ParseCertificate(raw)
	if err != nil {
		i.t.Fatal(err)
	}
	return out, key
}

// secret returns the data of a certificate's Secret.
func (i *issuer) secret(spec *certmanagerv1.CertificateSpec) map[string][]byte {
	i.t.Helper()
	want := &x509.Certificate{Subject: pkix.Name{
		CommonName: spec.CommonName,
	}, DNSNames: spec.DNSNames, KeyUsage: x509.KeyUsageDigitalSignature}
	for _, ip := range spec.IPAddresses {
		want.IPAddresses = append(want.IPAddresses, net.ParseIP(ip))
	}
	for _, u := range spec.Usages {
		if use, ok := usages[u]; ok {
			want.ExtKeyUsage = append(want.ExtKeyUsage, use)
		}
	}
	cert, key := i.issue(want)
	raw, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		i.t.Fatal(err)
	}
	return map[string][]byte{
		"ca.crt":  pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: i.cert.Raw}),
		"tls.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw}),
		"tls.key": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw}),
	}
}

// TestClusterTLS runs the pods and a job with the certificates that the chart asks for. Clients need one too, and
// it does not open the peer port.
func TestClusterTLS(t *testing.T) {
	c := startCluster(t)
	if c == nil {
		return
	}
	ca := newIssuer(t, "pontoon-ca")
	for _, cert := range find[*certmanagerv1.Certificate](render(t, "--set", "tls.enabled=true")) {
		c.createSecret(cert.Spec.SecretName, ca.secret(&cert.Spec))
	}
	c.deploy(4, "replicaCount=4,tls.enabled=true,tls.certManager=false,"+scheduledBackups)
	c.rejects("tls.enabled=false", "cannot change tls.enabled")
	pod := c.kubelet.pod("pontoon-3")
	service := "--endpoints=https://pontoon.pontoon.svc:2379"
	if out, err := pod.exec("etcdctl", "put", "a", "1", service); err != nil || out != "OK\n" {
		t.Errorf("put: %s, %v", out, err)
	}
	without := []string{"get", "a", service, "--command-timeout=3s", "--cert=", "--key="}
	if out, err := pod.exec("etcdctl", without...); err == nil {
		t.Errorf("a client without a certificate gets %s", out)
	}
	for certificate, open := range map[string]bool{"peers": true, "clients": false} {
		dir := filepath.Join(pod.root, "tls", certificate)
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key"))
		must(t, err)
		if err := ca.greet(pod, 2380, &pair); (err == nil) != open {
			t.Errorf("the peer port, with the certificate for %s: %v", certificate, err)
		}
	}
}

// client returns a client's certificate.
func (i *issuer) client(commonName string) *tls.Certificate {
	cert, key := i.issue(&x509.Certificate{Subject: pkix.Name{CommonName: commonName}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return &tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: key, Leaf: cert}
}

// config trusts the issuer, and presents a certificate even if the server asks for another CA's.
func (i *issuer) config(cert *tls.Certificate) *tls.Config {
	trusted := x509.NewCertPool()
	trusted.AddCert(i.cert)
	return &tls.Config{RootCAs: trusted, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil }}
}

// greet connects to a port of a pod with a certificate, and waits for the server's first byte.
func (i *issuer) greet(p *pod, port int, cert *tls.Certificate) error {
	config := i.config(cert)
	config.NextProtos, config.ServerName = []string{"h2"}, p.host()
	conn, err := tls.Dial("tcp", fmt.Sprintf("%s:%d", p.ip, port), config)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return err
	}
	if _, err := io.WriteString(conn, http2.ClientPreface); err != nil { // the client port waits for it
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}

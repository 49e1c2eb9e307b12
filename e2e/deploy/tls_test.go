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
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	certmanagerv1 "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	batchv1 "k8s.io/api/batch/v1"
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

func newIssuer(t *testing.T) *issuer {
	i := &issuer{t: t, cert: &x509.Certificate{
		Subject: pkix.Name{
			CommonName: "pontoon-ca",
		}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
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

// secret writes a secret for a certificate.
func (i *issuer) secret(spec *certmanagerv1.CertificateSpec, dir string) {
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
	if err := os.MkdirAll(dir, 0o755); err != nil {
		i.t.Fatal(err)
	}
	for name, block := range map[string]pem.Block{
		"tls.crt": {Type: "CERTIFICATE", Bytes: cert.Raw}, "ca.crt": {Type: "CERTIFICATE", Bytes: i.cert.Raw},
		"tls.key": {Type: "PRIVATE KEY", Bytes: raw},
	} {
		if err := os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(&block), 0o644); err != nil {
			i.t.Fatal(err)
		}
	}
}

// TestPodsWithTLS runs the pods with the certificates that the chart asks for. Clients need one, too, and
// it does not open the peer port.
func TestPodsWithTLS(t *testing.T) {
	needPrograms(t, "helm")
	image, here := alone(t)
	if !here {
		return
	}
	objects := render(t, "--set", "tls.enabled=true,backup.location=s3://unused")
	s := newSet(t, image, objects, 4)
	ca := newIssuer(t)
	certificates := map[string]*certmanagerv1.CertificateSpec{}
	for _, c := range find[*certmanagerv1.Certificate](objects) {
		certificates[c.Spec.SecretName] = &c.Spec
	}
	for _, p := range s.pods {
		for _, v := range p.spec.Volumes {
			if v.Secret == nil {
				continue
			}
			for _, m := range p.spec.Containers[0].VolumeMounts {
				if m.Name == v.Name {
					ca.secret(certificates[v.Secret.SecretName], filepath.Join(p.root, m.MountPath))
				}
			}
		}
	}
	s.scale(4)
	s.ready()
	s.healthy()
	pod := s.pods[3]
	service := "--endpoints=https://" + pod.name + ".pontoon-peers.pontoon.svc:2379"
	if out, err := pod.exec("etcdctl", "put", "a", "1", service); err != nil {
		t.Error(err)
	} else if out != "OK\n" {
		t.Errorf("put: %s", out)
	}
	job := find[*batchv1.Job](objects)[0].Spec.Template.Spec
	job.Containers[0].Args = []string{"node", "list"}
	if out, err := pod.runJob(&job); err != nil {
		t.Errorf("the chart's jobs cannot connect: %v\n%s", err, out)
	}
	without := []string{"get", "a", service, "--command-timeout=3s", "--cert=", "--key="}
	if out, err := pod.exec("etcdctl", without...); err == nil {
		t.Errorf("a client without a certificate gets %s", out)
	}
	for certificate, open := range map[string]bool{"peers": true, "clients": false} {
		if err := ca.greet(pod, 2380, filepath.Join(pod.root, "tls", certificate)); (err == nil) != open {
			t.Errorf("the peer port, with the certificate for %s: %v", certificate, err)
		}
	}
}

// greet connects to a port of a pod with a certificate, and waits for the server's first byte.
func (i *issuer) greet(p *pod, port int, secret string) error {
	cert, err := tls.LoadX509KeyPair(filepath.Join(secret, "tls.crt"), filepath.Join(secret, "tls.key"))
	if err != nil {
		return err
	}
	trusted := x509.NewCertPool()
	trusted.AddCert(i.cert)
	conn, err := tls.Dial("tcp", fmt.Sprintf("%s:%d", p.ip, port), &tls.Config{
		Certificates: []tls.Certificate{cert}, RootCAs: trusted, NextProtos: []string{"h2"},
		ServerName: p.name + ".pontoon-peers.pontoon.svc",
	})
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}

package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// credentialHost is a node that accepts passwords, certificates, and JWTs that another service has signed.
type credentialHost struct {
	tenantHost // as root
	key        *ecdsa.PrivateKey
	ca         *x509.Certificate // is also the server's certificate
	plain      *grpc.ClientConn
	certified  map[string]*grpc.ClientConn // by common name
}

const signingSecret = "secret"

func startCredentialHost(t *testing.T) *credentialHost {
	dir := t.TempDir()
	h := &credentialHost{tenantHost: tenantHost{&backupRun{t: t}, dir}, certified: map[string]*grpc.ClientConn{}}
	var err error
	h.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	h.must(nil, err)
	h.ca = h.issue(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, DNSNames: []string{"localhost"}}, "ca")
	key, err := x509.MarshalECPrivateKey(h.key)
	h.must(nil, err)
	write := func(name string, data []byte) string {
		h.must(nil, os.WriteFile(filepath.Join(dir, name), data, 0o600))
		return filepath.Join(dir, name)
	}
	caFile := write("ca", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: h.ca.Raw}))
	url := "unix://" + dir + "/p"
	root, ended := newRootCommand(), make(chan struct{})
	root.SetArgs([]string{
		"server", "--data-dir=" + dir + "/data", "--log-level=error", "--bcrypt-cost=4", "--listen-peer-urls=http://127.0.0.1:0",
		"--listen-client-urls=" + url + ",unixs://" + dir + "/s", "--advertise-client-urls=" + url,
		"--client-cert-auth", "--trusted-ca-file=" + caFile, "--cert-file=" + caFile,
		"--key-file=" + write("key", pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key})),
		"--auth-token=jwt,sign-method=HS256,priv-key=" + write("jwt", []byte(signingSecret)),
	})
	h.cli, err = clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	h.must(nil, err)
	anonymous := h.cli
	go func() {
		defer close(ended)
		if err := root.ExecuteContext(t.Context()); err != nil {
			t.Errorf("the server fails: %v", err)
		}
		_ = anonymous.Close()
	}()
	t.Cleanup(func() { <-ended })
	h.must(h.cli.UserAdd(t.Context(), "root", "pw"))
	h.must(h.cli.UserGrantRole(t.Context(), "root", "root"))
	h.must(h.cli.AuthEnable(t.Context()))
	h.tenantHost = h.as("root")
	h.plain = h.dial("p", insecure.NewCredentials())
	return h
}

// issue signs a certificate. All have the same key, and the first one signs itself.
func (h *credentialHost) issue(template *x509.Certificate, name string) *x509.Certificate {
	template.Subject = pkix.Name{CommonName: name}
	template.SerialNumber = big.NewInt(int64(len(h.certified) + 1))
	template.NotAfter = time.Now().Add(time.Hour)
	parent := h.ca
	if parent == nil {
		parent = template
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &h.key.PublicKey, h.key)
	h.must(nil, err)
	cert, err := x509.ParseCertificate(der)
	h.must(nil, err)
	return cert
}

func (h *credentialHost) dial(socket string, transport credentials.TransportCredentials) *grpc.ClientConn {
	conn, err := grpc.NewClient("unix://"+filepath.Join(h.dir, socket), grpc.WithTransportCredentials(transport))
	h.must(nil, err)
	context.AfterFunc(h.t.Context(), func() { _ = conn.Close() }) // before the server stops
	return conn
}

// login is one way to act as a user.
type login struct {
	how string
	ctx context.Context
	kv  pb.KVClient
}

// logins returns a certificate and a JWT for a name, and a token if the password is accepted.
func (h *credentialHost) logins(name, password string) []login {
	ctx := h.t.Context()
	if h.certified[name] == nil {
		roots := x509.NewCertPool()
		roots.AddCert(h.ca)
		cert := tls.Certificate{Certificate: [][]byte{h.issue(&x509.Certificate{}, name).Raw}, PrivateKey: h.key}
		config := &tls.Config{RootCAs: roots, ServerName: "localhost", Certificates: []tls.Certificate{cert}}
		h.certified[name] = h.dial("s", credentials.NewTLS(config))
	}
	withToken := func(how, token string) login {
		return login{how, metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token), pb.NewKVClient(h.plain)}
	}
	signed, err := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"username": name, "revision": 1e6}).SignedString([]byte(signingSecret))
	h.must(nil, err)
	all := []login{{"certificate", ctx, pb.NewKVClient(h.certified[name])}, withToken("JWT", signed)}
	if resp, err := pb.NewAuthClient(h.plain).Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: password}); err == nil {
		all = append(all, withToken("password", resp.Token))
	}
	return all
}

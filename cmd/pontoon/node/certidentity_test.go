package node

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/url"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// TestURIIdentity: the user is the certificate's only URI. The common name, which is root here, never counts.
func TestURIIdentity(t *testing.T) {
	t.Parallel()
	const app, other = "spiffe://example.org/ns/prod/sa/app", "spiffe://example.org/other"
	ca, roots := newCA(t, "ca", 30), x509.NewCertPool()
	roots.AddCert(ca.cert)
	clientTLS := func(uris ...string) *tls.Config {
		template := &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
		for _, uri := range uris {
			template.URIs = append(template.URIs, checked(url.Parse(uri)))
		}
		files := signCertificate(t, ca, "root", 30, template)
		return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{checked(tls.LoadX509KeyPair(files.file, files.keyFile))}}
	}
	server := ca.node("n1")
	w := startTenancy(t, clientTLS(), func(c *Config) {
		c.ListenClientURLs = mustURL(t, "https://127.0.0.1:0")
		c.ClientTLS.CertFile, c.ClientTLS.KeyFile, c.ClientTLS.TrustedCAFile = server.file, server.keyFile, ca.file
		c.ClientTLS.ClientCertAuth, c.ClientCertIdentity = true, auth.URI
	})
	users := pb.NewAuthClient(w)
	checked(users.UserAdd(w.root, &pb.AuthUserAddRequest{Name: app, Password: "unused"}))
	checked(users.UserGrantRole(w.root, &pb.AuthUserGrantRoleRequest{User: app, Role: "tenant"}))
	for _, tc := range []struct {
		uris []string
		want error
	}{
		{[]string{app}, nil},
		{[]string{other}, rpctypes.ErrGRPCPermissionDenied},
		{[]string{app, other}, rpctypes.ErrGRPCUserEmpty},
		{nil, rpctypes.ErrGRPCUserEmpty},
	} {
		conn := checked(grpc.NewClient(w.Target(), grpc.WithTransportCredentials(credentials.NewTLS(clientTLS(tc.uris...)))))
		if _, err := pb.NewKVClient(conn).Put(w.anonymous, putOf("k")); !errors.Is(err, tc.want) {
			t.Errorf("a put with the URIs %q: got %v, want %v", tc.uris, err, tc.want)
		}
		_ = conn.Close()
	}
	lines := checked(pontoonpb.NewAdminClient(w).Audit(w.root, &pontoonpb.AuditRequest{User: other})).Lines
	if len(lines) != 1 || !strings.Contains(string(lines[0]), `"certificate":"`+other) {
		t.Errorf("the audit log has %s, want one denial that names the URI", lines)
	}
}

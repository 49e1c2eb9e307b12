package languages

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"flag"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/single"
)

var all = flag.Bool("languages.all", false, "fail if a language is not installed")

// clients are the commands of the clients, each after one that succeeds if it is installed.
var clients = map[string][2][]string{
	"python": {{"/usr/bin/python3", "-c", "import grpc"}, {"/usr/bin/python3", "client.py"}},
	"node":   {{"node", "-e", "require('@grpc/grpc-js')"}, {"node", "client.js"}},
	"java": {
		{"sh", "-c", "java -version && cd /usr/share/java && ls grpc-netty.jar netty-codec-http2.jar protobuf.jar"},
		{"java", "-cp", "/usr/share/java/*", "Client.java"}, // where Debian's packages are
	},
}

// withoutTLS are the clients that cannot use TLS here: Debian's Netty finds no ALPN in a current Java.
var withoutTLS = []string{"java"}

// TestClients has each client use a node, without TLS and with it.
func TestClients(t *testing.T) {
	dir := t.TempDir()
	ca, descriptors := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "descriptors")
	certify(t, ca)
	describe(t, descriptors)
	details := detailed(t)
	plain := single.Start(t).ClientAddr()
	secure := single.Start(t, func(c *node.Config) {
		c.ListenClientURLs[0].Scheme = "https"
		c.ClientTLS.CertFile, c.ClientTLS.KeyFile = ca, ca
	}).ClientAddr()
	// grpc-js sends the host as the TLS server name, and Node.js rejects an IP address there.
	secure = strings.Replace(secure, "127.0.0.1", "localhost", 1)
	for name, c := range clients {
		t.Run(name, func(t *testing.T) {
			needClient(t, c[0]...)
			for _, args := range [][]string{{plain}, {secure, ca}} {
				if len(args) > 1 && slices.Contains(withoutTLS, name) {
					continue
				}
				args = append([]string{args[0], details, descriptors}, args[1:]...)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				cmd := exec.CommandContext(ctx, c[1][0], append(c[1][1:], args...)...)
				begun := time.Now()
				out, err := cmd.CombinedOutput()
				cancel()
				if err != nil {
					t.Errorf("%s: %v\n%s", strings.Join(args, " "), err, out)
				}
				t.Logf("%v in %v", args, time.Since(begun))
			}
		})
	}
}

// needClient ends a test unless a command shows that its client is installed.
func needClient(t *testing.T, probe ...string) {
	if out, err := exec.Command(probe[0], probe[1:]...).CombinedOutput(); err != nil {
		if *all {
			t.Fatalf("%v\n%s", err, out)
		}
		t.Skipf("it is not installed: %v", err)
	}
}

// certify makes a key and a certificate for this machine, both in one file.
func certify(t *testing.T, file string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "node"}, // Java wants a name
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		DNSNames: []string{"localhost"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// describe writes the descriptors of the API, each after those that it needs.
func describe(t *testing.T, file string) {
	var set descriptorpb.FileDescriptorSet
	seen := map[string]bool{}
	var add func(name string) (known string)
	add = func(name string) string {
		f, err := protoregistry.GlobalFiles.FindFileByPath(name)
		if err != nil { // etcd's files import each other with a folder, and are registered without it
			if f, err = protoregistry.GlobalFiles.FindFileByPath(path.Base(name)); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		if seen[f.Path()] {
			return f.Path()
		}
		seen[f.Path()] = true
		p := protodesc.ToFileDescriptorProto(f)
		for i, needed := range p.Dependency {
			p.Dependency[i] = add(needed)
		}
		set.File = append(set.File, p)
		return f.Path()
	}
	add(pb.File_rpc_proto.Path())
	add(v3lockpb.File_v3lock_proto.Path())
	b, err := proto.Marshal(&set)
	if err == nil {
		err = os.WriteFile(file, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// detailed starts a server whose calls end with an error that has details. No error of a node has any.
func detailed(t *testing.T) (addr string) {
	st, err := status.New(codes.FailedPrecondition, "größer als 100 %").
		WithDetails(&errdetails.ErrorInfo{Reason: "SIZE"})
	if err != nil {
		t.Fatal(err)
	}
	s := grpcserver.New(grpcserver.Config{
		Credentials: insecure.NewCredentials(), Codec: encoding.GetCodecV2("proto"),
		MaxRequestBytes: 1 << 20, StreamWindow: 1 << 20, ConnWindow: 1 << 20,
		Unary: func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
			return nil, st.Err()
		},
	})
	pb.RegisterKVServer(s, pb.UnimplementedKVServer{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String()
}

package node

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// TestMarkedCAsAreLogged: both CA files begin with a byte-order mark, which hides their first CA from etcd.
func TestMarkedCAsAreLogged(t *testing.T) {
	t.Parallel()
	hidden, ca := newCA(t, "hidden", 30), newCA(t, "visible", 30)
	bundle := slices.Concat([]byte("\ufeff"), checked(os.ReadFile(hidden.file)), checked(os.ReadFile(ca.file)))
	clientCAs := writeTLSFile(t, filepath.Join(t.TempDir(), "client-ca.pem"), bundle)
	peerCAs := writeTLSFile(t, filepath.Join(t.TempDir(), "peer-ca.pem"), bundle)
	own := ca.node("n1")
	core, logs := observer.New(zap.WarnLevel)

	c := Default()
	c.DataDir = t.TempDir()
	c.CacheBytes = 16 << 20
	c.Logger = zap.New(core)
	c.ListenClientURLs = mustURL(t, "https://127.0.0.1:0")
	c.ListenPeerURLs = mustURL(t, "https://127.0.0.1:0")
	c.ClientTLS.CertFile, c.ClientTLS.KeyFile = own.file, own.keyFile
	c.PeerTLS.CertFile, c.PeerTLS.KeyFile = own.file, own.keyFile
	c.ClientTLS.TrustedCAFile = clientCAs
	c.PeerTLS.TrustedCAFile = peerCAs
	c.SetInitialClusterFromSelf()
	start(t, c)

	for _, file := range []string{clientCAs, peerCAs} {
		lines := logs.FilterMessage(tlsserve.MarkedCAsWarning).FilterField(zap.String("file", file)).All()
		if len(lines) != 1 {
			t.Fatalf("%s: got %d warnings, want 1", file, len(lines))
		}
		if subjects := fmt.Sprint(lines[0].ContextMap()["subjects"]); !strings.Contains(subjects, "hidden") || strings.Contains(subjects, "visible") {
			t.Errorf("%s: the warning names %s", file, subjects)
		}
	}
}

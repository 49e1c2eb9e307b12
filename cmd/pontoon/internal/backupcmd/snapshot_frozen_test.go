package backupcmd

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"
)

// pausingStream waits after each message.
type pausingStream struct {
	grpc.ServerStream
	pause time.Duration
}

func (s pausingStream) SendMsg(m any) error {
	defer clock.Sleep(s.Context(), s.pause)
	return s.ServerStream.SendMsg(m)
}

// freezingConn loses everything that its server sends from a time on.
type freezingConn struct {
	net.Conn
	freezes time.Time
}

func (c freezingConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if err != nil || time.Now().Before(c.freezes) {
			return n, err
		}
	}
}

// serveInMemory serves a snapshot with a pause after each message.
func (n *snapshotNode) serveInMemory(t *testing.T, pause time.Duration) *bufconn.Listener {
	pausing := func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		return handler(srv, pausingStream{ss, pause})
	}
	pings := keepalive.EnforcementPolicy{MinTime: 5 * time.Second} // a node's default
	s := grpc.NewServer(grpc.StreamInterceptor(pausing), grpc.KeepaliveEnforcementPolicy(pings))
	pontoonpb.RegisterAdminServer(s, n)
	l := bufconn.Listen(1 << 20)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l
}

func TestSaveLeavesOnlyFrozenNode(t *testing.T) {
	const never = 24 * time.Hour
	for name, c := range map[string]struct{ pause, freezesAfter time.Duration }{
		"frozen before the file": {pause: 2 * time.Second, freezesAfter: time.Second},
		"frozen within the file": {pause: 2 * time.Second, freezesAfter: 3 * time.Second},
		"slow":                   {pause: 10 * time.Minute, freezesAfter: never},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				first, second := &snapshotNode{}, &snapshotNode{}
				firstListener, secondListener := first.serveInMemory(t, c.pause), second.serveInMemory(t, 0)
				dial := func(ctx context.Context, address string) (net.Conn, error) {
					if strings.HasSuffix(address, "second") {
						return secondListener.DialContext(ctx)
					}
					conn, err := firstListener.DialContext(ctx)
					return freezingConn{conn, began.Add(c.freezesAfter)}, err
				}
				o := saveOptions{path: filepath.Join(dir, "all.db")}
				o.progress.Out = io.Discard
				o.admin.Register(pflag.NewFlagSet("", pflag.ContinueOnError))
				o.admin.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)}
				if err := o.admin.Flags.Set("endpoints", "unix:first,unix:second"); err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				if err := o.save(ctx); err != nil {
					t.Fatal(err)
				}

				source := first
				if c.freezesAfter != never {
					source = second
					if took := time.Since(began); took > 40*time.Second {
						t.Errorf("the snapshot took %v", took)
					}
				}
				if got, err := os.ReadFile(o.path); err != nil || !bytes.Equal(got, source.file) {
					t.Errorf("the file is not that of the expected node: %v", err)
				}
			})
		})
	}
}

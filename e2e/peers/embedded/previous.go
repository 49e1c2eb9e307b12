package embedded

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// PreviousRelease is the minor version of etcd before the embedded one. Both have the same module path, so it cannot be
// linked into the tests, and runs as a process.
const PreviousRelease = "3.6"

var previousBinary = flag.String("previous.etcd", "", "absolute path of an etcd "+PreviousRelease+" to compare with")

// PreviousBinary returns the program of PreviousRelease, or "" if the tests run without it.
func PreviousBinary() string { return *previousBinary }

// StartPrevious starts an empty member of PreviousRelease that is configured like s, and returns its client address. It
// returns "" if the tests run without that release.
func (s *Server) StartPrevious(t testing.TB) string {
	t.Helper()
	if PreviousBinary() == "" {
		return ""
	}
	cfg := s.Config()
	cluster, err := proc.NewCluster(PreviousBinary(), t.TempDir(), 1,
		"--unsafe-no-fsync",
		fmt.Sprint("--max-txn-ops=", cfg.MaxTxnOps),
		fmt.Sprint("--snapshot-count=", cfg.SnapshotCount),
		fmt.Sprint("--quota-backend-bytes=", cfg.QuotaBackendBytes),
		fmt.Sprint("--bcrypt-cost=", cfg.BcryptCost),
		fmt.Sprint("--auth-token=", cfg.AuthToken),
		fmt.Sprint("--auth-token-ttl=", cfg.AuthTokenTTL),
		fmt.Sprint("--cors=", strings.Join(slices.Sorted(maps.Keys(cfg.CORS)), ",")),
	)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Stop)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := cluster.Start(ctx); err != nil {
		t.Fatal(err)
	}

	addr := strings.TrimPrefix(cluster.Nodes[0].Client, "http://")
	member, err := pb.NewMaintenanceClient(Dial(t, addr)).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(member.Version, PreviousRelease+".") {
		t.Fatalf("invalid -previous.etcd: expected etcd %s, got %s", PreviousRelease, member.Version)
	}
	return addr
}

// StartAny starts the etcd that a test of sockets compares with, and returns its client address. That is PreviousRelease
// if the tests run with it.
func StartAny(t testing.TB, configure ...func(*embed.Config)) string {
	t.Helper()
	s := Start(t, 128, configure...)
	if addr := s.StartPrevious(t); addr != "" {
		s.Close()
		return addr
	}
	return s.Clients[0].Addr().String()
}

// FollowsCurrent reports whether the errors of the two releases differ in a known way in which Pontoon follows the embedded
// one. Each case has a row in docs/develop/differences-from-etcd.md.
func FollowsCurrent(req proto.Message, current, previous error) bool {
	// This is no difference between the releases: tests call the embedded one below gRPC and its size limit.
	if status.Code(previous) == codes.ResourceExhausted && strings.Contains(previous.Error(), "received message larger than max") {
		return true
	}
	switch req.(type) {
	case Stream: // 3.7 has added the method
		return status.Code(previous) == codes.Unimplemented
	case *pb.AuthStatusRequest: // 3.6 requires the root role
		return current == nil && previous != nil
	case *pb.TxnRequest: // a put has both faults, and they are checked in another order
		return says(current, rpctypes.ErrGRPCLeaseNotFound) && says(previous, rpctypes.ErrGRPCKeyNotFound)
	}
	return false
}

// says reports whether err is want, also as DoJSON returns it.
func says(err, want error) bool {
	return err != nil && strings.HasSuffix(status.Convert(err).Message(), rpctypes.ErrorDesc(want))
}

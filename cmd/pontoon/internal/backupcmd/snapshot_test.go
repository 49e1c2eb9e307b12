package backupcmd

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// snapshotNode has a snapshot, and breaks connections.
type snapshotNode struct {
	pontoonpb.UnimplementedAdminServer
	mu     sync.Mutex
	id     uint64 // guarded by mu: of the snapshot; 0: none
	file   []byte // guarded by mu
	breaks int    // guarded by mu: connections that break after a quarter of the file
	made   int    // guarded by mu: snapshots that were made
}

func (n *snapshotNode) SnapshotSave(
	r *pontoonpb.SnapshotSaveRequest, stream pontoonpb.Admin_SnapshotSaveServer,
) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if r.Resume == 0 {
		n.made++
		n.id = rand.Uint64()
		n.file = make([]byte, 10_000)
		for i := range n.file {
			n.file[i] = byte(rand.Uint32())
		}
		sum := sha256.Sum256(n.file)
		n.file = append(n.file, sum[:]...)
	} else if r.Resume != n.id {
		return status.Error(codes.FailedPrecondition, "gone")
	}
	_ = stream.Send(&pontoonpb.SnapshotSaveResponse{ReadBytes: 5})
	_ = stream.Send(&pontoonpb.SnapshotSaveResponse{Id: n.id, Revision: 7, Size: int64(len(n.file))})
	rest := n.file[r.Offset:]
	if n.breaks > 0 {
		n.breaks--
		_ = stream.Send(&pontoonpb.SnapshotSaveResponse{Data: rest[:min(len(rest), len(n.file)/4)]})
		return status.Error(codes.Unavailable, "the node stops")
	}
	return stream.Send(&pontoonpb.SnapshotSaveResponse{Data: rest})
}

// anyLogin accepts every password.
type anyLogin struct{ pb.UnimplementedAuthServer }

func (anyLogin) Authenticate(context.Context, *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	return &pb.AuthenticateResponse{Token: "token"}, nil
}

func (n *snapshotNode) serve(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	pontoonpb.RegisterAdminServer(s, n)
	pb.RegisterAuthServer(s, anyLogin{})
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

// runLine runs a command, and returns its stdout followed by its stderr.
func runLine(line, endpoints string) string {
	var out, errs strings.Builder
	args := append(strings.Fields(line), "--endpoints="+endpoints)
	cli.Run(cli.NewRoot(Commands(&cobra.Command{Use: "restore"}, nil)...), args, strings.NewReader(""), &out, &errs)
	return out.String() + errs.String()
}

func TestSnapshotSave(t *testing.T) {
	longtest.Skip(t)
	first := &snapshotNode{}
	second := &snapshotNode{}
	both := first.serve(t) + "," + second.serve(t)
	path := filepath.Join(t.TempDir(), "all.db")
	save := func() string { return runLine("snapshot save "+path, both) }

	first.breaks = 2
	if out := save(); !strings.HasPrefix(out, path+": revision 7, 9.8 KiB\n") {
		t.Fatal(out)
	}
	check := func(what string, n *snapshotNode, made int) {
		t.Helper()
		got, err := os.ReadFile(path)
		if err != nil || !bytes.Equal(got, n.file) || n.made != made {
			t.Errorf("%s: %d bytes after %d snapshots, %v", what, len(got), n.made, err)
		}
		if left, _ := filepath.Glob(path + ".*"); len(left) > 0 {
			t.Errorf("%s: left beside the file: %v", what, left)
		}
	}
	check("broken twice", first, 1)

	// An earlier command was killed. The second node has what it was told.
	part := func() {
		second.id, second.file, second.made = 42, first.file, 0
		if err := os.WriteFile(path+".2a.part", first.file[:100], 0o600); err != nil {
			t.Fatal(err)
		}
	}
	part()
	save()
	check("gone on", second, 0)

	// No node has the snapshot any more.
	part()
	second.id = 43
	save()
	check("begun anew", first, 2)

	if out := runLine("snapshot save "+t.TempDir(), both); !strings.Contains(out, "is a directory") {
		t.Error(out)
	}
	if out := runLine("snapshot save "+path+" --rate 5x", both); !strings.Contains(out, "--rate") {
		t.Error(out)
	}
}

// deadEndpoint returns the address of a server that has stopped.
func deadEndpoint(t *testing.T) string {
	server := httptest.NewServer(http.NotFoundHandler())
	server.Close()
	return server.Listener.Addr().String()
}

// startingEndpoint returns the address of a server that, like a starting node, serves the overview as JSON and
// leaves gRPC connections unanswered.
func startingEndpoint(t *testing.T) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == "PRI" { // the preface of HTTP/2
			conn, _, _ := http.NewResponseController(w).Hijack()
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
			return
		}
		fmt.Fprintf(w, `{"verdict": "1 problem", "problems": [{"kind": %q, "text": "n1 is starting"}]}`, problem.NodeStarting.Name)
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestSaveNamesEachEndpointsFailure(t *testing.T) {
	starting, dead := startingEndpoint(t), deadEndpoint(t)
	out := runLine("snapshot save --command-timeout=1s "+filepath.Join(t.TempDir(), "all.db"), starting+","+dead)
	for _, want := range []string{starting + ": n1 is starting", "pontoon salvage", dead + ": unreachable"} {
		if !strings.Contains(out, want) {
			t.Errorf("got %q, want %q in it", out, want)
		}
	}
}

func TestSaveSkipsUnavailableEndpoints(t *testing.T) {
	healthy := (&snapshotNode{}).serve(t)
	path := filepath.Join(t.TempDir(), "all.db")
	for _, c := range []struct{ flags, first string }{
		{"", deadEndpoint(t)},
		{"", startingEndpoint(t)},
		{"--user=root:secret", deadEndpoint(t)},
	} {
		out := runLine("snapshot save --command-timeout=1s "+c.flags+" "+path, c.first+","+healthy)
		if !strings.HasPrefix(out, path+": revision 7") {
			t.Errorf("%+v: %s", c, out)
		}
	}
}

// TestSaveCompletesOnce: the checksum arrives in a message of its own, after almost everything.
func TestSaveCompletesOnce(t *testing.T) {
	var out strings.Builder
	o := saveOptions{path: filepath.Join(t.TempDir(), "all.db"), progress: cli.Progress{Out: &out}}
	for _, m := range []*pontoonpb.SnapshotSaveResponse{
		{Id: 1, Size: 20_000 + sha256.Size}, {Data: make([]byte, 20_000)}, {Data: make([]byte, sha256.Size)},
	} {
		if err := o.take(m); err != nil {
			t.Fatal(err)
		}
	}
	if err := o.part.Close(); err != nil || strings.Count(out.String(), "100%") != 1 {
		t.Errorf("got %q: %v", out.String(), err)
	}
}

func TestSaveSaysWhyItWaits(t *testing.T) {
	var out strings.Builder
	o := saveOptions{progress: cli.Progress{Out: &out}}
	for _, m := range []*pontoonpb.SnapshotSaveResponse{{Waiting: "first"}, {}, {Waiting: "second"}} {
		if err := o.take(m); err != nil {
			t.Fatal(err)
		}
	}
	if want := "waiting: first\nwaiting: second\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

// TestExportFailsClosed tries the ways in which one tenant's file could get all keys. The node ignores prefixes, like 0.4.0.
func TestExportFailsClosed(t *testing.T) {
	node, dir := (&snapshotNode{}).serve(t), t.TempDir()
	for line, want := range map[string]string{
		"snapshot save FILE --prefix=a":               "would save all tenants",
		"snapshot save FILE --namespace=":             "invalid --namespace",
		"snapshot save FILE --prefix=a --namespace=a": "mutually exclusive",
		"backup restore b --output=FILE --prefix=":    "invalid --prefix",
		"backup restore b --output= --prefix=a":       "invalid --out ",
		"backup restore b --namespace=a":              "requires --out:",
	} {
		out := runLine(strings.Replace(line, "FILE", filepath.Join(dir, "a.db"), 1), node)
		if files, _ := os.ReadDir(dir); !strings.Contains(out, want) || len(files) > 0 {
			t.Errorf("%s wrote %v, and printed %q; want %q", line, files, out, want)
		}
	}
}

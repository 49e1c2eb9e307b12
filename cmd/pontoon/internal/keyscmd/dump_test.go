package keyscmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// fourKeys serves the keys /p/0 to /p/3, whose values are the revision that is read.
type fourKeys struct {
	pb.KVClient
	clusterID           uint64
	revision, compacted int64
	served              int
	beforeKey           func() error
}

func (kv *fourKeys) Range(_ context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	if r.Revision != 0 && r.Revision < kv.compacted {
		return nil, rpctypes.ErrGRPCCompacted
	}
	return &pb.RangeResponse{Header: &pb.ResponseHeader{ClusterId: kv.clusterID, Revision: kv.revision}}, nil
}

func (kv *fourKeys) RangeStream(_ context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (pb.KV_RangeStreamClient, error) {
	s := &keyStream{kv: kv}
	for i := range 4 {
		if key := fmt.Sprint(prefix, i); key >= string(r.Key) {
			s.rest = append(s.rest, &mvccpb.KeyValue{Key: []byte(key), Value: fmt.Append(nil, r.Revision)})
		}
	}
	return s, nil
}

type keyStream struct {
	grpc.ClientStream
	kv   *fourKeys
	rest []*mvccpb.KeyValue
}

func (s *keyStream) Recv() (*pb.RangeStreamResponse, error) {
	if len(s.rest) == 0 {
		return nil, io.EOF
	}
	if err := s.kv.beforeKey(); err != nil {
		return nil, err
	}
	s.kv.served++
	chunk := s.rest[:1]
	s.rest = s.rest[1:]
	return &pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Kvs: chunk}}, nil
}

func (kv *fourKeys) dump(t *testing.T, path string, revision int64) error {
	o := &dumpOptions{out: path, stdout: io.Discard, stderr: t.Output()}
	o.prefix, o.from.Revision, o.from.Force = []byte(prefix), revision, true
	return o.dumpCluster(t.Context(), &cli.Conn{KV: kv})
}

func TestDumpResumes(t *testing.T) {
	age := func(_ *fourKeys, part string) { _ = os.Chtimes(part, time.Time{}, time.Now().Add(-time.Hour)) }
	for name, tc := range map[string]struct {
		meanwhile func(kv *fourKeys, part string)
		revision  int64
		resumes   bool
	}{
		"at once":                  {meanwhile: func(*fourKeys, string) {}, resumes: true},
		"later, with its revision": {meanwhile: age, revision: 5, resumes: true},
		"later":                    {meanwhile: age},
		"with another revision":    {meanwhile: func(*fourKeys, string) {}, revision: 9},
		"after a compaction":       {meanwhile: func(kv *fourKeys, _ string) { kv.compacted = 9 }},
		"in another cluster":       {meanwhile: func(kv *fourKeys, _ string) { kv.clusterID++ }},
	} {
		dir := t.TempDir()
		path, broken := filepath.Join(dir, "f"), errors.New("broken stream")
		kv := &fourKeys{revision: 5}
		kv.beforeKey = func() error {
			if kv.served == 3 {
				return broken
			}
			return nil
		}
		err := kv.dump(t, path, 0)
		parts := findParts(path)
		if !errors.Is(err, broken) || len(parts) != 1 || checkAbsent(path) != nil {
			t.Fatalf("got error %v and the parts %v, want the failure, one part and no file", err, parts)
		}
		kv.revision, kv.served, kv.beforeKey = 9, 0, func() error { return nil }
		tc.meanwhile(kv, parts[0].path)
		err = kv.dump(t, path, tc.revision)
		revision, served := 9, 4
		if tc.resumes {
			revision, served = 5, 1
		}
		var want strings.Builder
		for i := range 4 {
			fmt.Fprintf(&want, `{"key":"/p/%d","value":"%d","createRevision":0,"modRevision":0,"version":0}`+"\n", i, revision)
		}
		got, _ := os.ReadFile(path)
		files, _ := os.ReadDir(dir)
		if err != nil || string(got) != want.String() || kv.served != served || len(files) != 1 {
			t.Errorf("%s: read %d keys, and left %v; error: %v\n%s", name, kv.served, files, err, got)
		}
	}
}

func TestDumpKeepsFileThatAppearsMeanwhile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	kv := &fourKeys{revision: 5, beforeKey: func() error { return os.WriteFile(path, []byte("other"), 0o600) }}
	if err := kv.dump(t, path, 0); err == nil || !strings.Contains(err.Error(), "already exists") {
		t.Errorf("got error %v, want a refusal", err)
	}
	if kept, _ := os.ReadFile(path); string(kept) != "other" {
		t.Errorf("the file was replaced with %q", kept)
	}
}

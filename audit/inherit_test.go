package audit

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// startLog starts the log of a node, with files of a few lines.
func startLog(t *testing.T, id ids.NodeID, disk vfs.FS) *world {
	w := &world{t: t, fs: disk, Log: newLog(Config{Level: Writes, FS: disk, Dir: "/audit", Node: fmt.Sprint("n", id), ID: id})}
	w.files.bytesMax = 1000
	t.Cleanup(func() { _ = w.Close() })
	return w
}

// mergedLines returns what a search of these nodes finds.
func mergedLines(t *testing.T, r *pontoonpb.AuditRequest, nodes ...*world) (lines []string) {
	t.Helper()
	var answers []Answer
	for _, w := range nodes {
		resp, err := w.Read(t.Context(), r)
		if err != nil {
			t.Fatal(err)
		}
		answers = append(answers, Answer{Response: resp})
	}
	for _, line := range Merge(r, answers).Lines {
		lines = append(lines, string(line))
	}
	return lines
}

// TestInherit: nodes record, copy each other's files over a link that breaks, and leave. No search notices any of it,
// even if the heir loses power right after a copy.
//
//longtest:search
func TestInherit(t *testing.T) {
	for range 10 {
		seed := longtest.NextSeed(t)
		synctest.Test(t, func(t *testing.T) { inheritRandomly(t, rand.New(rand.NewPCG(seed, 0))) })
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

func inheritRandomly(t *testing.T, rng *rand.Rand) {
	var nodes []*world
	for id := range ids.NodeID(4) {
		nodes = append(nodes, startLog(t, id+1, vfs.NewCrashableMem()))
	}
	for step := 0; len(nodes) > 1; step++ {
		for i := range rng.IntN(5) {
			nodes[rng.IntN(len(nodes))].put(fmt.Sprint(step, "/", i))
			time.Sleep(time.Second)
		}
		all, newest := &pontoonpb.AuditRequest{}, &pontoonpb.AuditRequest{Limit: 3}
		want := mergedLines(t, all, nodes...)

		rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
		leaving, heir := nodes[0], nodes[1]
		err := heir.Inherit(t.Context(), func(ctx context.Context, r *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error) {
			if rng.IntN(40) == 0 {
				return nil, errors.New("connection lost")
			}
			resp, err := leaving.HandOver(ctx, r)
			resp.Data = resp.Data[:min(len(resp.Data), 300)] // so that a copy can end within a line
			return resp, err
		}, false)
		if cancelled := rng.IntN(3) > 0; err == nil && !cancelled {
			crashed := startLog(t, heir.cfg.ID, heir.fs.(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{}))
			durable := mergedLines(t, all, crashed)
			own, _ := leaving.searchSeries(t.Context(), all, series{origin: leaving.cfg.ID})
			for _, line := range own.found {
				if !slices.Contains(durable, string(line)) {
					t.Fatalf("a power failure of the heir loses %s", line)
				}
			}
			nodes = nodes[1:]
		}
		if got := mergedLines(t, all, nodes...); !slices.Equal(got, want) {
			t.Fatalf("step %d: got %q, want %q", step, got, want)
		}
		if got := mergedLines(t, newest, nodes...); !slices.Equal(got, want[max(0, len(want)-3):]) {
			t.Fatalf("step %d: got %q as the end of %q", step, got, want)
		}
	}
}

// filesOfSize returns a source with a number of files of one node.
func filesOfSize(origin ids.NodeID, count uint64, size int64) Source {
	return func(_ context.Context, r *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error) {
		resp := &pontoonpb.AuditFilesResponse{}
		if r.After != nil {
			resp.Data = make([]byte, size-r.After.Size)
			return resp, nil
		}
		for i := range count {
			resp.Files = append(resp.Files, &pontoonpb.AuditFile{Origin: uint64(origin), Number: i + 1, Size: size})
		}
		return resp, nil
	}
}

func TestInheritLeavesSpaceForData(t *testing.T) {
	for _, tc := range []struct {
		size, spare int64
		want        error
	}{
		{smallFileBytes, -1, nil},
		{smallFileBytes + 1, smallFileBytes + 10, errNoSpace},
		{smallFileBytes + 1, 3 * smallFileBytes, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			heir := startLog(t, 2, vfs.NewMem())
			heir.cfg.Spare = func() int64 { return tc.spare }
			if err := heir.Inherit(t.Context(), filesOfSize(1, 1, tc.size), false); !errors.Is(err, tc.want) {
				t.Errorf("%d bytes, with %d to spare: got %v, want %v", tc.size, tc.spare, err, tc.want)
			}
		})
	}
}

func TestInheritReportsDroppedFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, fit = 10, inheritedBytesMax / fileBytesMin
		core, logs := observer.New(zap.WarnLevel)
		heir := startLog(t, 3, vfs.NewMem())
		heir.cfg.Logger = zap.New(core)
		if err := heir.Inherit(t.Context(), filesOfSize(1, fit, size), false); err != nil || logs.Len() > 0 {
			t.Fatalf("files that fit: got %v and the warnings %v", err, logs.All())
		}
		if err := heir.Inherit(t.Context(), filesOfSize(2, 2, size), false); err != nil {
			t.Fatal(err)
		}
		reports := logs.FilterField(zap.Stringer("origin", ids.NodeID(1))).FilterField(zap.Int64("bytes", 2*size))
		if reports.Len() != 1 {
			t.Errorf("got the warnings %v, want one about two files of the first node", logs.All())
		}
		if left, err := heir.inheritedFiles(); err != nil || len(left) != fit {
			t.Errorf("got %d files and %v, want %d", len(left), err, fit)
		}
	})
}

func TestEvict(t *testing.T) {
	quiet, busy, admin := series{1, allRecords}, series{2, allRecords}, series{2, rootRecords}
	sizes := map[fileID]int64{{quiet, 1}: 100, {busy, 7}: fileBytesMax, {busy, 8}: fileBytesMax, {busy, 9}: fileBytesMax}
	evict(sizes, 3*fileBytesMax)
	want := map[fileID]int64{{quiet, 1}: 100, {busy, 8}: fileBytesMax, {busy, 9}: fileBytesMax}
	if !maps.Equal(sizes, want) {
		t.Errorf("got %v, want %v", sizes, want)
	}
	mixed := map[fileID]int64{{quiet, 1}: 100, {series{1, operatorRecords}, 1}: 100, {admin, 1}: adminFileBytesMax}
	if evict(mixed, adminFileBytesMax); mixed[fileID{admin, 1}] == 0 {
		t.Errorf("the administrative file was evicted first, and %v remains", mixed)
	}
	small := map[fileID]int64{{quiet, 1}: 1, {busy, 1}: 1, {admin, 1}: 1}
	if evict(small, 2*fileBytesMin); len(small) != 2 {
		t.Errorf("%d small files remain, want 2", len(small))
	}
}

package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// world is a log in virtual time.
type world struct {
	*Log
	fs vfs.FS
	t  *testing.T
}

// run runs f with a log, in virtual time. Afterwards it closes the log.
func run(t *testing.T, cfg Config, f func(w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, fs: cfg.FS}
		if w.fs == nil {
			w.fs = vfs.NewMem()
		}
		w.open(cfg)
		defer func() { _ = w.Close() }()
		f(w)
	})
}

func (w *world) open(cfg Config) {
	cfg.FS, cfg.Dir, cfg.Node = w.fs, "audit", "n1"
	w.Log = newLog(cfg)
}

// newLog is New with defaults for the dependencies that a test has left out.
func newLog(cfg Config) *Log {
	if cfg.Spare == nil {
		cfg.Spare = func() int64 { return 1 << 40 }
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	cfg.NodeName = func(id ids.NodeID) string { return map[ids.NodeID]string{0xa1: "n1", 0xa2: "n2"}[id] }
	cfg.Registerer = prometheus.NewRegistry()
	return New(cfg)
}

func (w *world) put(key string) {
	w.Record(Call{
		Time: time.Now(), Method: "/etcdserverpb.KV/Put", Request: &pb.PutRequest{Key: []byte(key)},
		Response: &pb.PutResponse{Header: &pb.ResponseHeader{Revision: 2}}, Address: "10.0.0.7:1",
	})
}

// grant records that root has granted its role to a user.
func (w *world) grant(user string) {
	w.Record(Call{
		Time: time.Now(), Method: pb.Auth_UserGrantRole_FullMethodName, User: "root", Privileged: true,
		Request: &pb.AuthUserGrantRoleRequest{User: user, Role: "root"},
	})
}

// refuse records a refused read of a user.
func (w *world) refuse(user string) {
	w.Record(Call{
		Time: time.Now(), Method: "/etcdserverpb.KV/Range", Request: &pb.RangeRequest{Key: []byte("k")},
		User: user, Address: "10.0.0.7:1", Err: rpctypes.ErrGRPCPermissionDenied,
	})
}

// text returns the contents of all files, once everything that was recorded is there.
func (w *world) text() string {
	w.t.Helper()
	time.Sleep(2 * gatherTime)
	return readAll(w.t, w.fs, &w.files)
}

func readAll(t *testing.T, fs vfs.FS, files *files) string {
	t.Helper()
	numbers, err := files.list()
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, n := range numbers {
		f, err := fs.Open(files.path(n))
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(f)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(b)
		_ = f.Close()
	}
	return all.String()
}

// records parses lines. Each has to be a whole record.
func records(t *testing.T, text string) (all []Record) {
	t.Helper()
	for line := range strings.Lines(text) {
		var r Record
		if err := json.Unmarshal([]byte(line), &r); err != nil {
			t.Errorf("%q: %v", line, err)
		}
		all = append(all, r)
	}
	return all
}

func TestRestart(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		for i := range 3 {
			w.put(fmt.Sprint(i))
			if err := w.Close(); err != nil {
				t.Fatal(err)
			}
			w.put("after the end")
			w.open(Config{Level: Writes})
		}
		// A machine without power may leave a part of a line.
		f, err := w.fs.OpenReadWrite(w.files.path(1), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		st, _ := f.Stat()
		if _, err := f.WriteAt([]byte(`{"time`), st.Size()); err != nil {
			t.Fatal(err)
		}
		_ = f.Close()
		w.put("last")
		got := w.text()
		whole := strings.Replace(got, "{\"time\n", "", 1)
		if rs := records(t, whole); len(rs) != 4 || rs[3].Keys[0].Key != "last" || whole == got {
			t.Errorf("the log is\n%s", got)
		}
		if numbers, _ := w.files.list(); len(numbers) != 1 {
			t.Errorf("files %v, want one", numbers)
		}
	})
}

// TestRotation: the newest lines stay, in at most filesMax files.
func TestRotation(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		w.files.bytesMax = 1000 // no line has been written yet
		const n = 200
		for i := range n {
			w.put(fmt.Sprint(i))
			time.Sleep(2 * gatherTime) // a write of its own
		}
		numbers, err := w.files.list()
		if err != nil || len(numbers) != filesMax {
			t.Fatalf("files %v, %v; want %d", numbers, err, filesMax)
		}
		for _, number := range numbers {
			st, err := w.fs.Stat(w.files.path(number))
			if err != nil || st.Size() > w.files.bytesMax || st.Size() < 500 && number != w.files.number {
				t.Errorf("file %d: %v, %v", number, st, err)
			}
		}
		rs := records(t, w.text())
		for i, r := range rs {
			if want := fmt.Sprint(n - len(rs) + i); r.Keys[0].Key != want {
				t.Errorf("key %s, want %s", r.Keys[0].Key, want)
			}
		}
		if len(rs) < 50 {
			t.Errorf("only %d lines are left", len(rs))
		}
	})
}

// TestFullDisk: the log stops and says so, nothing waits for it, and the next line has the number of the
// lost ones.
func TestFullDisk(t *testing.T) {
	var full atomic.Bool
	core, logged := observer.New(zap.WarnLevel)
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && (op.Kind == errorfs.OpFileWriteAt || op.Kind == errorfs.OpCreate) {
			return syscall.ENOSPC
		}
		return nil
	}))
	var spare atomic.Int64
	spare.Store(1 << 40)
	run(t, Config{Level: Writes, FS: fs, Logger: zap.New(core), Spare: spare.Load}, func(w *world) {
		for round, c := range []struct {
			what       string
			stop, free func()
			why        error
		}{
			{"errors", func() { full.Store(true) }, func() { full.Store(false) }, syscall.ENOSPC},
			{"little space",
				func() { spare.Store(spareMin - 1) }, func() { spare.Store(2 * spareMin) }, errNoSpace},
		} {
			w.put("before")
			time.Sleep(2 * lookEvery)
			c.stop()
			for range 5 {
				w.put("lost")
				time.Sleep(lookEvery)
			}
			said := logged.TakeAll()
			if len(said) != 1 || !errors.Is(said[0].Context[1].Interface.(error), c.why) {
				t.Errorf("%s: logged %v", c.what, said)
			}
			c.free()
			w.put("after")
			w.put("after")
			rs := records(t, w.text())
			last := rs[len(rs)-2:]
			if len(rs) != 3*(round+1) || last[0].Lost != 5 || last[1].Lost != 0 ||
				last[1].Keys[0].Key != "after" {
				t.Errorf("%s: the log is %+v", c.what, rs)
			}
			if said := logged.TakeAll(); len(said) != 1 || said[0].ContextMap()["records-lost"] != int64(5) {
				t.Errorf("%s: logged at the end %v", c.what, said)
			}
		}
		var m dto.Metric
		if err := w.lostTotal.Write(&m); err != nil || m.Counter.GetValue() != 10 {
			t.Errorf("pontoon_audit_lost_total is %v, %v; want 10", &m, err)
		}
	})
}

// TestSlowDisk: while the disk does not answer, records wait in the ring. Those beyond it are lost, and
// Record returns at once.
func TestSlowDisk(t *testing.T) {
	stuck := make(chan struct{})
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWriteAt {
			<-stuck
		}
		return nil
	}))
	run(t, Config{Level: Writes, FS: fs}, func(w *world) {
		stuck = make(chan struct{}) // one of this bubble
		w.put("first")
		time.Sleep(2 * gatherTime)
		key := strings.Repeat("k", textMax)
		queuedBytes := func() int {
			w.ring.mu.Lock()
			defer w.ring.mu.Unlock()
			return w.ring.bytes
		}
		puts, begun := 0, time.Now()
		for ; queuedBytes() <= ringBytes/2; puts++ {
			w.put(key)
		}
		w.refuse("u") // of the refused there are too many to be important
		const beyond = 7
		for ; w.lost.Load() < 1+beyond; puts++ {
			w.put(key)
		}
		if queued := queuedBytes(); queued > ringBytes {
			t.Errorf("the ring has %d bytes", queued)
		}
		w.grant("mallory")
		if took := time.Since(begun); took != 0 {
			t.Errorf("Record has waited %v", took)
		}
		close(stuck)
		text := w.text()
		wantLines := 1 + puts - beyond + 1
		if got := strings.Count(text, "\n"); got != wantLines || !strings.Contains(text, fmt.Sprintf(`"lost":%d}`, 1+beyond)) {
			t.Errorf("got %d lines, want %d and a count of the lost ones", got, wantLines)
		}
		if !strings.Contains(text, "mallory") || strings.Contains(text, Refused) {
			t.Error("a full ring must take an administrative record, and a half-full one no refusal")
		}
	})
}

// TestLostAtTheEnd: the last records are lost, and no line follows that could say so. Close writes one.
func TestLostAtTheEnd(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		w.put("k")
		_ = w.text()
		w.lose()
		_ = w.Close()
		if rs := records(t, w.text()); len(rs) != 2 || rs[1].Lost != 1 || rs[1].Method != "" {
			t.Errorf("the log is %+v", rs)
		}
	})
}

func TestRefusals(t *testing.T) {
	run(t, Config{}, func(w *world) {
		for range 2 {
			for i := range 100 {
				w.refuse("alice")
				if i < 5 {
					w.refuse("bob")
				}
				w.refuse("") // counts by its address
				time.Sleep(5 * time.Millisecond)
			}
			time.Sleep(time.Second)
		}
		lines, counted := map[string]int{}, map[string]int64{}
		for _, r := range records(t, w.text()) {
			if by := r.User + "@" + r.Address; r.Method == "" {
				counted[by] += r.Refusals
			} else if lines[by]++; r.Outcome != Refused || r.Code != "PermissionDenied" {
				t.Errorf("%+v", r)
			}
		}
		if fmt.Sprint(lines) != "map[@10.0.0.7:1:20 alice@10.0.0.7:1:20 bob@10.0.0.7:1:10]" ||
			fmt.Sprint(counted) != "map[@10.0.0.7:180 alice@:180]" {
			t.Errorf("lines %v, counted %v", lines, counted)
		}
		for i := range 3 * callersMax { // as many addresses or users as a client can think of
			for range refusalsMax {
				w.refuse(fmt.Sprint("user", i))
			}
		}
		_ = w.text()
		if got := records(t, w.text()); got[len(got)-1].Method == "" {
			t.Errorf("the second is not over: %+v", got[len(got)-1])
		}
		time.Sleep(time.Second)
		got := records(t, w.text())
		last := got[len(got)-1]
		if last.Refusals != 2*callersMax*refusalsMax-refusalsMax || last.User != "" {
			t.Errorf("the others are counted as %+v", last)
		}
	})
}

// TestLevels: each level records its calls, and refusals always.
func TestLevels(t *testing.T) {
	for level, want := range map[Level]string{
		Off: "", Changes: "KV/Range refused\nAuth/UserAdd \n", "": "KV/Range refused\nAuth/UserAdd \n",
		Writes: "KV/Put \nKV/Range refused\nAuth/UserAdd \n",
	} {
		run(t, Config{Level: level}, func(w *world) {
			w.put("k")
			at := time.Now()
			w.Record(Call{Time: at, Method: "/etcdserverpb.KV/Range", Request: &pb.RangeRequest{}})
			w.Record(Call{Time: at, Method: "/etcdserverpb.KV/Range", Err: context.Canceled})
			w.refuse("alice")
			w.Record(Call{Time: at, Method: "/etcdserverpb.Maintenance/Alarm", Request: &pb.AlarmRequest{}})
			w.Record(Call{Time: at, Method: "/etcdserverpb.Auth/UserAdd", Request: &pb.AuthUserAddRequest{}})
			time.Sleep(2 * gatherTime)
			var got strings.Builder
			if names, _ := w.fs.List("audit"); len(names) > 0 {
				for _, r := range records(t, w.text()) {
					fmt.Fprintln(&got, r.Method, r.Outcome)
				}
			}
			if got.String() != want {
				t.Errorf("level %q records %q, want %q", level, got.String(), want)
			}
		})
	}
}

// TestCopy: the copy has the lines of the files. If its reader blocks, the files continue, and the numbers show the gap.
func TestCopy(t *testing.T) {
	out := &gatedWriter{}
	run(t, Config{Level: Writes, Copy: out}, func(w *world) {
		w.put("a")
		w.grant("alice")
		text := w.text()
		synctest.Wait()
		if text != out.text.String() {
			t.Errorf("the copy has %q, want %q", out.text.String(), text)
		}
		out.gate = make(chan struct{})
		const rounds, perRound = 30, 200 // more than the queue takes
		for range rounds {
			for range perRound {
				w.put(strings.Repeat("k", textMax))
			}
			time.Sleep(2 * gatherTime)
		}
		const total = 2 + rounds*perRound
		if got := strings.Count(w.text(), "\n"); got != total || w.CopyErr() == nil || w.Err() != nil {
			t.Errorf("with a blocked copy, the files have %d of %d lines; errors %v and %v", got, total, w.CopyErr(), w.Err())
		}
		close(out.gate)
		synctest.Wait()
		copied := records(t, out.text.String())
		if last := copied[len(copied)-1].Seq; last != total || len(copied) >= total || w.CopyErr() != nil {
			t.Errorf("the copy has %d lines, up to number %d; error %v", len(copied), last, w.CopyErr())
		}
	})
}

// gatedWriter blocks while it has an open gate channel.
type gatedWriter struct {
	gate chan struct{}
	text strings.Builder
}

func (g *gatedWriter) Write(p []byte) (int, error) {
	if g.gate != nil {
		<-g.gate
	}
	return g.text.Write(p)
}

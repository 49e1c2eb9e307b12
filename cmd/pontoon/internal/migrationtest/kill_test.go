package migrate_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/servercmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

var (
	kills = flag.Int("kills", 6, "how often TestKill kills a member")
	seed  = flag.Uint64("seed", 0, "seed of TestKill (default: derived from TEST_FIRST_SEED)")
)

const childVariable = "PONTOON_TEST_MEMBER"

func TestMain(m *testing.M) {
	if spec := os.Getenv(childVariable); spec != "" {
		fmt.Fprintln(os.Stderr, runChild(spec))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// runChild runs a node until it is killed, or its parent exits. It prints a line when the node is open, and one when
// it is ready. If the process has arguments, it runs them as a command of the binary instead.
func runChild(spec string) error {
	var m machine
	if err := json.Unmarshal([]byte(spec), &m); err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	if len(os.Args) > 1 {
		os.Exit(cli.Run(cli.NewRoot(servercmd.Commands()...), os.Args[1:], nil, os.Stdout, os.Stderr))
	}
	c := m.config()
	c.Logger, _ = zap.NewProduction()
	n, err := node.New(c)
	if err != nil {
		return err
	}
	fmt.Println("open")
	if err := n.Start(context.Background()); err != nil {
		return err
	}
	select {
	case <-n.Ready():
		fmt.Println("ready")
		return <-n.Err()
	case err := <-n.Err():
		return err
	}
}

type child struct {
	cmd   *exec.Cmd
	lines *bufio.Scanner
	log   bytes.Buffer
}

func spawn(ctx context.Context, m *machine, args ...string) (*child, error) {
	spec, _ := json.Marshal(m)
	c := &child{cmd: exec.CommandContext(ctx, os.Args[0], args...)}
	c.cmd.Env, c.cmd.Stderr = append(os.Environ(), childVariable+"="+string(spec)), &c.log
	out, err := c.cmd.StdoutPipe()
	if err == nil {
		_, err = c.cmd.StdinPipe()
	}
	if err != nil {
		return nil, err
	}
	c.lines = bufio.NewScanner(out)
	return c, c.cmd.Start()
}

func (c *child) kill() {
	_ = c.cmd.Process.Kill()
	_ = c.cmd.Wait()
}

// TestKill kills each member once at a random point of a migration, and then of a restore over the migrated data.
// The next start has to complete it, and etcd's files have to stay unchanged.
//
//longtest:search -kills=10
func TestKill(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	if *seed == 0 {
		*seed = longtest.NextSeed(t)
	}
	t.Logf("-seed=%d", *seed)
	rng, ms := rand.New(rand.NewPCG(*seed, 0)), machines(t, 3)
	window, early := 200*time.Millisecond, 0
	for round := 0; 3*round < *kills; round++ {
		newest := history{stored: 500 + rng.IntN(500), valueBytes: 2000, restored: round%2 == 1}
		if !newest.restored {
			newest.logged = 10
		}
		var before []string
		for i, behind := range rng.Perm(3) {
			h := newest
			if !h.restored { // three different logs, so two members fetch the state
				h.logged -= behind
				check(t, os.RemoveAll(ms[i].Dir))
			}
			h.write(t, ms[i], ms)
			before = append(before, etcdFiles(t, ms[i]))
		}
		var delays []time.Duration
		for range ms {
			delays = append(delays, time.Duration(rng.Float64()*float64(window)))
		}
		took, unopened := killOnce(t, ms, delays, newest)
		window, early = (3*window+took)/4, early+unopened
		for i, m := range ms {
			if after := etcdFiles(t, m); after != before[i] {
				t.Fatalf("round %d: etcd's files were\n%s and are\n%s", round, before[i], after)
			}
		}
	}
	t.Logf("%d kills came before the node was open, the others during the bootstrap", early)
}

// killOnce starts all members, kills and restarts each after its delay, and verifies the cluster. It returns how long
// the fastest restart took to open, and how many kills came before that point.
func killOnce(t *testing.T, ms []*machine, delays []time.Duration, want history) (took time.Duration, unopened int) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var (
		mu       sync.Mutex
		wg       sync.WaitGroup
		children = make([]*child, len(ms))
	)
	defer func() {
		for i, c := range children {
			if c == nil {
				continue
			}
			if c.kill(); t.Failed() {
				t.Logf("%s, killed after %v:\n%s", ms[i].Name, delays[i], &c.log)
			}
		}
	}()
	took = time.Hour
	for i, m := range ms {
		wg.Go(func() {
			c, err := spawn(ctx, m)
			opened := false
			if err == nil {
				time.Sleep(delays[i])
				_ = c.cmd.Process.Kill()
				opened = c.lines.Scan()
				c.kill()
				c, err = spawn(ctx, m)
			}
			if err != nil {
				t.Error(err)
				return
			}
			children[i] = c
			began := time.Now()
			c.lines.Scan()
			mu.Lock()
			if !opened {
				unopened, took = unopened+1, min(took, time.Since(began))
			}
			mu.Unlock()
			if !c.lines.Scan() {
				t.Errorf("%s does not get ready", m.Name)
				cancel()
			}
		})
	}
	if wg.Wait(); t.Failed() {
		t.FailNow()
	}
	for _, m := range ms {
		conn, err := grpc.NewClient(m.Client[len("http://"):], grpc.WithTransportCredentials(insecure.NewCredentials()))
		check(t, err)
		got, err := pb.NewKVClient(conn).Range(ctx, allKeys())
		for err != nil && ctx.Err() == nil { // an election may follow the last kill
			time.Sleep(20 * time.Millisecond)
			got, err = pb.NewKVClient(conn).Range(ctx, allKeys())
		}
		check(t, err, conn.Close())
		want.verify(t, m, got)
	}
	if unopened == 0 {
		took = 0
	}
	return took * 5 / 4, unopened
}

//go:build linux

// Command bench compares multiraft/fsm with Dragonboat, and prints a Markdown table.
//
// Each row is a fresh process with three nodes that share one disk and talk over loopback TCP. Both libraries sync
// their logs, have a 100 ms heartbeat and a 1 s election timeout, and let idle groups sleep. Closed-loop clients send
// 16-byte commands to the leaders of random groups. Idle CPU and memory are totals of the three nodes, after the load.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

var (
	libraries = flag.String("libraries", "fsm,dragonboat", "libraries to measure")
	groupList = flag.String("groups", "1,100,10000", "numbers of groups")
	clients   = flag.Int("clients", 512, "concurrent proposals")
	duration  = flag.Duration("duration", 8*time.Second, "duration of the load")
	idle      = flag.Duration("idle", 4*time.Second, "duration of the idle measurement; 0 skips it")
	timeout   = flag.Duration("timeout", 5*time.Minute, "time limit of each row")
	dir       = flag.String("dir", os.TempDir(), "parent of the data directories")
	shards    = flag.Uint64("shards", 16, "Dragonboat's log shards and step workers; fewer share more fsyncs")
	child     = flag.Bool("child", false, "measure one row in the current directory")
)

func main() {
	flag.Parse()
	if *child {
		measure(*libraries, must(strconv.Atoi(*groupList)))
		return
	}
	fmt.Println("| Groups | Library | Startup | Proposals/s | p99 | Retries | Idle CPU (cores) | Idle RSS |\n|---|---|---|---|---|---|---|---|")
	code := 0
	for field := range strings.SplitSeq(*groupList, ",") {
		groups, err := strconv.Atoi(field)
		if err != nil || groups < 1 {
			log.Fatalf("invalid number of groups %q: expected a positive integer", field)
		}
		for library := range strings.SplitSeq(*libraries, ",") {
			cells, err := runChild(library, groups)
			if err != nil {
				cells, code = fmt.Appendf(cells, " %v |", err), 1
			}
			fmt.Printf("| %d | %s |%s\n", groups, library, cells)
		}
	}
	os.Exit(code)
}

func runChild(library string, groups int) (cells []byte, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	args := append(os.Args[1:], "-child", "-libraries="+library, fmt.Sprint("-groups=", groups))
	cmd := exec.CommandContext(ctx, must(os.Executable()), args...)
	cmd.Dir, cmd.Stderr = must(os.MkdirTemp(*dir, "bench")), os.Stderr
	defer os.RemoveAll(cmd.Dir)
	shrinkDragonboatQueues(cmd.Dir, groups)
	cells, err = cmd.Output()
	if ctx.Err() != nil {
		err = fmt.Errorf("timed out after %v", *timeout)
	}
	return cells, err
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// The clients of the tenants mode run in child processes, because together they need more open files than many systems
// allow one process.
const (
	apiserversCommand    = "apiservers"
	apiserversPerProcess = 50
)

// apiserversTask is the first message to a child, which replies once it has connected. The second is the duration of the
// load, and its reply an apiserversResult. The child keeps its connections until its input ends.
type apiserversTask struct {
	Endpoints    []string
	First, Count int // tenants
}

type apiserversResult struct {
	P99    float64
	Errors *figure
}

// apiservers is the parent's handle of a child.
type apiservers struct {
	cmd     *exec.Cmd
	input   io.WriteCloser
	replies *json.Decoder
}

// startApiservers returns once the tenants have all their connections and watches.
func (b *bench) startApiservers(first, count int) *apiservers {
	cmd := exec.Command(must(os.Executable()), apiserversCommand)
	cmd.Stderr = os.Stderr
	a := &apiservers{cmd: cmd, input: must(cmd.StdinPipe()), replies: json.NewDecoder(must(cmd.StdoutPipe()))}
	check(cmd.Start())
	task := apiserversTask{First: first, Count: count}
	for _, n := range b.Nodes {
		task.Endpoints = append(task.Endpoints, n.Client)
	}
	a.call(task, &struct{}{})
	return a
}

func (a *apiservers) call(message, reply any) {
	check(json.NewEncoder(a.input).Encode(message))
	if err := a.replies.Decode(reply); err != nil {
		abort(fmt.Errorf("a client process has failed: %w", err))
	}
}

func (a *apiservers) stop() {
	check(a.input.Close())
	check(a.cmd.Wait())
}

// runApiservers is the main function of a child.
func runApiservers() {
	scratch.Store(new("")) // it has no files for abort to remove
	messages, replies := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var task apiserversTask
	check(messages.Decode(&task))
	b := &bench{cluster: &cluster{Cluster: &proc.Cluster{}}, store: "pontoon", ctx: context.Background()}
	for _, endpoint := range task.Endpoints {
		b.Nodes = append(b.Nodes, &proc.Node{Client: endpoint})
	}
	tenants := b.startTenants(task.First, task.Count, apiserverResources)
	check(replies.Encode(struct{}{}))

	var length time.Duration
	check(messages.Decode(&length))
	p99 := tenants.measure(2*time.Second, func() { time.Sleep(length) })
	check(replies.Encode(apiserversResult{p99, tenants.judge(fmt.Sprintf("tenants %d to %d", task.First, task.First+task.Count-1))}))
	must(io.Copy(io.Discard, os.Stdin))
}

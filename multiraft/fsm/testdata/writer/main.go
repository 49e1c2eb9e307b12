// Writer creates the data of TestReleasedData in the current directory. Build it at a release's commit, run it once
// with and once without -kill, and zip the contents of each directory into ../COMMIT/killed.zip and clean.zip.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

// A journal concatenates its commands, like that of the tests.
type journal struct{ bytes.Buffer }

func (j *journal) Apply(command []byte) any   { j.Write(command); return nil }
func (j *journal) Snapshot(w io.Writer) error { _, err := w.Write(j.Bytes()); return err }
func (j *journal) Restore(r io.Reader) error  { _, err := j.ReadFrom(r); return err }

type group struct {
	State  string
	Voters []fsm.NodeID
	Fenced fsm.NodeID `json:",omitempty"`
}

var (
	nodes  = map[fsm.NodeID]*fsm.Node{}
	groups = map[fsm.GroupID]*group{}
	ctx    = context.Background()
)

func main() {
	kill := flag.Bool("kill", false, "end with SIGKILL")
	flag.Parse()
	start(4)

	create(1, 1, 2, 3) // a checkpoint of several chunks
	write(1, 40, 8<<10)

	create(2, 1, 2, 3) // node 4 gets a Raft snapshot, and node 3 erases its replica
	write(2, 40, 8<<10)
	check(nodes[1].AddReplica(ctx, 2, 4))
	check(nodes[1].RemoveReplica(ctx, 2, 3))
	groups[2].Voters = []fsm.NodeID{1, 2, 4}

	create(3, 1) // no peer can repair this one
	write(3, 40, 8<<10)

	create(4, 1, 3, 4) // only the initial checkpoint

	create(5, 1, 2) // recovered while node 2 is down, so only node 1's data can fence it
	write(5, 10, 0)

	check(nodes[2].Close())     // it has to catch up from the others' logs
	time.Sleep(5 * time.Second) // for the leader of group 5 to step down
	check(nodes[1].RecoverGroup(ctx, 5))
	groups[5].Voters, groups[5].Fenced = []fsm.NodeID{1}, 2
	for id := range groups {
		write(id, 10, 0)
	}
	expected, err := json.Marshal(groups)
	check(err)
	check(os.WriteFile("groups.json", expected, 0o644))
	if *kill {
		check(syscall.Kill(os.Getpid(), syscall.SIGKILL))
	}
	for _, n := range nodes {
		check(n.Close())
	}
}

func start(count fsm.NodeID) {
	listeners := map[fsm.NodeID]net.Listener{}
	for id := range count {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		check(err)
		listeners[id+1] = l
	}
	for id, l := range listeners {
		n, err := fsm.Open(fsm.Config{
			ID: id, Dir: fmt.Sprint("n", id), Listener: l,
			Resolve:         func(id fsm.NodeID) string { return listeners[id].Addr().String() },
			NewStateMachine: func(fsm.GroupID) (fsm.StateMachine, error) { return &journal{}, nil },
		})
		check(err)
		nodes[id] = n
	}
}

// create returns once node 1 leads the new group.
func create(id fsm.GroupID, members ...fsm.NodeID) {
	groups[id] = &group{Voters: members}
	for _, m := range members {
		check(nodes[m].CreateGroup(id, members))
	}
	for i := 0; nodes[members[i%len(members)]].TransferLeader(ctx, id, 1) != nil; i++ {
		time.Sleep(50 * time.Millisecond)
	}
	time.Sleep(time.Second)
}

func write(id fsm.GroupID, commands, padding int) {
	for range commands {
		command := fmt.Sprintf("%d@%d%s;", id, len(groups[id].State), strings.Repeat(".", padding))
		_, err := nodes[1].Propose(ctx, id, []byte(command))
		check(err)
		groups[id].State += command
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

package library

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net"
	"net/rpc"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

const serverEnv = "LIBRARY_TEST_SERVER"

// TestMain turns the test binary into a node when a test starts it as one.
func TestMain(m *testing.M) {
	if config := os.Getenv(serverEnv); config != "" {
		serve(config)
		return
	}
	m.Run()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// State summarizes a counter. Last is the ID of the latest increment.
type State struct{ Count, Last, Bytes, Checksum uint64 }

// A counter counts commands, and keeps whatever follows their IDs.
type counter struct {
	mu    sync.Mutex
	state State
	data  [][]byte
	file  string // if set, the application's own durable copy of state
}

func (c *counter) Apply(command []byte) any {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state.Count++
	c.state.Last = binary.BigEndian.Uint64(command)
	must(c.Write(command[8:]))
	return c.state
}

func (c *counter) Write(p []byte) (int, error) {
	c.data = append(c.data, append([]byte(nil), p...))
	c.state.Bytes += uint64(len(p))
	c.state.Checksum = uint64(crc32.Update(uint32(c.state.Checksum), crc32.IEEETable, p))
	if c.file == "" {
		return len(p), nil
	}
	return len(p), os.WriteFile(c.file, must(json.Marshal(c.state)), 0o600)
}

func (c *counter) Snapshot(w io.Writer) error {
	all := append(net.Buffers{must(binary.Append(nil, binary.BigEndian, []uint64{c.state.Count, c.state.Last}))}, c.data...)
	_, err := all.WriteTo(w)
	return err
}

// Restore recomputes the size and the checksum from the data.
func (c *counter) Restore(r io.Reader) error {
	var head [2]uint64
	if err := binary.Read(r, binary.BigEndian, &head); err != nil {
		return err
	}
	c.state = State{Count: head[0], Last: head[1]}
	_, err := io.Copy(c, r)
	return err
}

type serverConfig struct {
	ID       fsm.NodeID
	Dir      string
	Peers    map[fsm.NodeID]string
	OwnStore bool
}

// Request is a call of a node's API.
type Request struct {
	Op      string
	Group   fsm.GroupID
	Node    fsm.NodeID
	Members []fsm.NodeID
	ID      uint64
	Bytes   int
	Timeout time.Duration
}

// Response is the result of a Request.
type Response struct {
	State   State
	Status  fsm.Status
	Addr    string
	Err     string
	Unknown bool
}

// Server serves requests on standard input and output, so partitions do not affect clients.
type Server struct {
	node *fsm.Node
	addr string
}

type pipes struct {
	io.Reader
	io.WriteCloser
}

func serve(config string) {
	var cfg serverConfig
	must(0, json.Unmarshal([]byte(config), &cfg))
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	node := must(fsm.Open(fsm.Config{
		ID: cfg.ID, Dir: cfg.Dir + "/raft", Listener: l,
		Resolve: func(id fsm.NodeID) string { return cfg.Peers[id] },
		OnFatal: func(err error) { panic(err) },
		NewStateMachine: func(id fsm.GroupID) (fsm.StateMachine, error) {
			c := &counter{}
			if cfg.OwnStore {
				c.file = fmt.Sprint(cfg.Dir, "/counter-", id)
				stored, _ := os.ReadFile(c.file)
				_ = json.Unmarshal(stored, &c.state) // the file may be missing or torn
			}
			return c, nil
		},
	}))
	must(0, rpc.Register(&Server{node, l.Addr().String()}))
	rpc.ServeConn(pipes{os.Stdin, os.Stdout})
}

// Do executes a request.
func (s *Server) Do(q Request, r *Response) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), q.Timeout)
	defer cancel()
	var result any
	switch q.Op {
	case "addr":
		r.Addr = s.addr
	case "create":
		err = s.node.CreateGroup(q.Group, q.Members)
	case "increment":
		command := make([]byte, 8+q.Bytes)
		binary.BigEndian.PutUint64(command, q.ID)
		must(rand.NewChaCha8([32]byte{byte(q.ID), byte(q.ID >> 8)}).Read(command[8:]))
		result, err = s.node.Propose(ctx, q.Group, command)
		r.State, _ = result.(State)
	case "read":
		if result, err = s.node.ReadBarrier(ctx, q.Group); err == nil {
			c := result.(*counter)
			c.mu.Lock()
			r.State = c.state
			c.mu.Unlock()
			r.Status, err = s.node.Status(q.Group)
		}
	case "add":
		err = s.node.AddReplica(ctx, q.Group, q.Node)
	case "remove":
		err = s.node.RemoveReplica(ctx, q.Group, q.Node)
	case "transfer":
		err = s.node.TransferLeader(ctx, q.Group, q.Node)
	default:
		panic(q.Op)
	}
	if err != nil {
		r.Err, r.Unknown = err.Error(), errors.Is(err, fsm.ErrOutcomeUnknown)
	}
	return nil
}

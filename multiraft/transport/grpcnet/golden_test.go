package grpcnet

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/framenet"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestWire compares the bytes of one frame of each kind, and the numbers of the calls, because nodes of other
// releases have to read them.
func TestWire(t *testing.T) {
	var b strings.Builder
	hello, err := helloFrame(&pontoonpb.Hello{ClusterId: 1, NodeId: 2, ToNodeId: 3, DiskId: 4, Incarnation: 5, Class: 1, Version: "v"})
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []struct {
		name  string
		frame outFrame
	}{
		{"hello", hello},
		{"raft", raftFrame([]*pontoonpb.RaftMessage{{RangeId: 3, ToReplica: 2, Message: []byte("message")}})},
		{"calls", callFrame([]*calls.Call{{ID: 7, Method: transport.MethodExchange, Payload: []byte("payload")}})},
		{"replies", replyFrame([]outReply{{id: 7, payload: []byte("payload")}, {id: 8, err: []byte("error")}})},
	} {
		fmt.Fprintf(&b, "%s: %x\n", f.name, f.frame.content())
	}
	fmt.Fprintf(&b, "plain frames: %q, TLS protocol %q, %d bytes of length\n",
		framenet.Preface, framenet.Protocol, framenet.Head)
	fmt.Fprintf(&b, "MethodRange %d … MethodProve %d\n", transport.MethodRange, transport.MethodProve)
	golden.Check(t, "wire.txt", b.String())
}

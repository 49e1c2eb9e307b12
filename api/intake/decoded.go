package intake

import (
	"bytes"
	"errors"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/protoscan"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A request can be a hundred times larger in memory than on the wire: an empty comparison of a Txn is two bytes.
// So its elements are counted before it is decoded.
const (
	// messageBytes is the memory for a nested message: its struct, its share of the response, and the stack
	// frames that decode it.
	messageBytes = 320
	// elementBytes is the memory for any other element of a list, including the copies that a growing slice leaves.
	elementBytes = 64
	// rejectedFrom is the decoded size at which a request is rejected if memory is short. A smaller one is only
	// counted: it can wait for admission later, or it is a batch of calls that must not fail together.
	rejectedFrom = 1 << 20
)

// Decoded is the memory that a call's request takes once it is decoded, in addition to its keys and values. The
// zero value holds nothing. Its methods may be called concurrently.
type Decoded struct {
	mu     sync.Mutex
	grant  budget.Grant // guarded by mu
	closed bool         // guarded by mu
}

// Reserve takes the memory to decode data into a message, in place of what d held before. It never waits. Its
// error is for the client.
func (d *Decoded) Reserve(g *Gate, data []byte, into proto.Message) error {
	if g == nil || len(data) <= 2*Free/messageBytes {
		return nil
	}
	return d.reserve(g, decodedSize(data, into.ProtoReflect().Descriptor(), protowire.DefaultRecursionLimit))
}

// ReserveJSON is Reserve for a message in JSON. Keys and values are in base64, so they add nothing to the count.
func (d *Decoded) ReserveJSON(g *Gate, text []byte) error {
	if g == nil {
		return nil
	}
	return d.reserve(g, messageBytes*int64(bytes.Count(text, []byte("{")))+elementBytes*int64(bytes.Count(text, []byte(","))))
}

func (d *Decoded) reserve(g *Gate, size int64) (err error) {
	if size <= Free {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return rpctypes.ErrGRPCCanceled
	}
	if d.grant.Done(); size < rejectedFrom {
		d.grant = g.memory.Hold(budget.Writes, budget.Flow{}, size)
		return nil
	}
	if d.grant, err = g.memory.TakeOrRefuse(budget.Writes, size); err == nil {
		return nil
	}
	if why, ok := errors.AsType[*budget.RefusedError](err); ok && why.Large {
		return status.Errorf(codes.ResourceExhausted,
			"pontoon: the request needs %d MiB when decoded, but this node allows %d MiB per request: "+
				"send fewer operations in each request, or raise --memory-limit",
			size>>20, g.memory.Most(budget.Writes)>>20)
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// Release releases the memory of a stream's message, when its handler asks for the next one.
func (d *Decoded) Release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.grant.Done()
}

// Close releases the memory at the end of the call. Nothing can be reserved afterwards.
func (d *Decoded) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.grant.Done()
	d.closed = true
}

// decodedSize estimates the memory for the elements of an encoded message. It stops where the decoder would fail.
func decodedSize(data []byte, desc protoreflect.MessageDescriptor, depth int) (size int64) {
	if depth == 0 {
		return 0
	}
	fields := desc.Fields()
	protoscan.Fields(data, func(number protowire.Number, _ uint64, b []byte) {
		switch f := fields.ByNumber(number); {
		case f == nil:
		case f.Message() != nil:
			size += messageBytes + decodedSize(b, f.Message(), depth-1)
		case f.IsPacked(): // an element may be one byte
			size += elementBytes * int64(max(1, len(b)))
		case f.IsList():
			size += elementBytes
		}
	})
	return size
}

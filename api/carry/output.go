package carry

import (
	"runtime"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/grpc/mem"
)

const (
	// pieceMax bounds what one message has of one answer, and messageMax the answers in one message. So a
	// large answer leaves space for others beside it.
	pieceMax   = 32 << 10
	messageMax = 64 << 10
)

// output has what is to be sent.
type output struct {
	answers []*answer
	closing bool
	unsent  int  // bytes of the answers that are not sent, as far as they count
	writing bool // a goroutine is sending
}

// answerBytes is what an answer takes besides its message.
const answerBytes = 128

// answer is an answer that is sent, in one piece or more.
type answer struct {
	id     uint64
	status []byte
	where  *callspb.Range
	data   mem.BufferSlice // what is left; its memory counts until it is sent
	offset int             // into the first buffer
	bytes  int             // what it counts for unsentMax
}

// sendLocked queues an answer.
func (c *stream) sendLocked(a *answer) {
	// A large answer must not stop the small ones behind it. Its memory is limited elsewhere: the codec's
	// buffers count until they are free.
	a.bytes = answerBytes + len(a.status) + min(a.data.Len(), messageMax)
	c.answers = append(c.answers, a)
	c.unsent += a.bytes
	c.startWriterLocked()
}

// close asks the client to leave.
func (c *stream) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closing = true
	c.startWriterLocked()
}

// startWriterLocked has a worker send the output. The caller may be a Raft worker, which must not wait for a client.
func (c *stream) startWriterLocked() {
	if !c.writing {
		c.writing = true
		c.workers.Run(c.write)
	}
}

// write sends until there is nothing left.
func (c *stream) write() {
	runtime.Gosched() // others may have an answer, too
	c.mu.Lock()
	defer c.mu.Unlock()
	var rest, spare []*answer
	var err error
	for len(rest) > 0 || len(c.answers) > 0 || c.closing {
		waiting := c.answers
		c.answers = spare[:0]
		m := &callspb.Answers{Closing: c.closing}
		c.closing = false
		c.mu.Unlock()
		b := batch{message: m}
		rest = b.fill(append(rest, waiting...))
		if err == nil {
			err = c.ss.Send(m) // after an error, answers are only given back
		}
		b.spent.Free()
		clear(waiting)
		spare = waiting
		c.mu.Lock()
		if c.unsent -= b.whole; c.unsent <= unsentMax {
			c.changed.Signal()
		}
	}
	c.writing = false
}

// batch is a message that is being put together.
type batch struct {
	message *callspb.Answers
	bytes   int
	whole   int             // bytes of the answers that end in it
	spent   mem.BufferSlice // free once it is sent
}

// fill puts answers into the message, or pieces of them. It returns those that are left, in the order of
// their turns.
func (b *batch) fill(waiting []*answer) (left []*answer) {
	for i, a := range waiting {
		if b.bytes >= messageMax {
			return append(slices.Clone(waiting[i:]), left...)
		}
		if b.add(a); len(a.data) > 0 {
			left = append(left, a)
		}
	}
	return left
}

func (b *batch) add(a *answer) {
	piece := &callspb.Answer{Id: a.id, Status: a.status}
	if len(a.data) > 0 {
		buf := a.data[0]
		rest := buf.ReadOnlyData()[a.offset:]
		piece.Message = rest[:min(len(rest), pieceMax)]
		if a.offset += len(piece.Message); len(piece.Message) == len(rest) {
			b.spent, a.data, a.offset = append(b.spent, buf), a.data[1:], 0
		}
	}
	b.bytes += len(piece.Message) + len(piece.Status)
	if piece.More = len(a.data) > 0; !piece.More {
		b.whole += a.bytes
		if a.where != nil {
			b.message.Ranges = append(b.message.Ranges, a.where)
		}
	}
	b.message.Answers = append(b.message.Answers, piece)
}

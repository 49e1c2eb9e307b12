package framenet

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"testing/iotest"
)

// wire is a connection that reads from one stream and writes into another.
type wire struct {
	net.Conn
	io.Reader
	io.Writer
}

func (w wire) Read(b []byte) (int, error)  { return w.Reader.Read(b) }
func (w wire) Write(b []byte) (int, error) { return w.Writer.Write(b) }

func framed(content string) []byte { return append(make([]byte, Head), content...) }

// TestFrames sends frames of all interesting sizes. They arrive as they were sent, however the network cuts
// them, and none shares memory with the next.
func TestFrames(t *testing.T) {
	const whole = readBuffer - Head // fits into the buffer just so
	sizes := []int{0, 1, 0, 300, whole - 1, whole, whole + 1, readBuffer, 3 << 20, 5}
	for name, cut := range map[string]func(io.Reader) io.Reader{
		"whole":  func(r io.Reader) io.Reader { return r },
		"halves": iotest.HalfReader,
		"late":   iotest.DataErrReader, // the end comes with the last bytes
	} {
		var sent bytes.Buffer
		out := New(wire{Writer: &sent})
		for i, n := range sizes {
			if err := out.Send(framed(strings.Repeat(string(rune('a'+i)), n))); err != nil {
				t.Fatal(err)
			}
		}
		in := New(wire{Reader: cut(&sent)})
		var got [][]byte
		for range sizes {
			b, err := in.Receive(3 << 20)
			if err != nil {
				t.Fatalf("%s, frame %d: %v", name, len(got), err)
			}
			got = append(got, b)
		}
		for i, n := range sizes {
			if string(got[i]) != strings.Repeat(string(rune('a'+i)), n) {
				t.Errorf("%s: frame %d of %d bytes came as %d others", name, i, n, len(got[i]))
			}
		}
		if _, err := in.Receive(1); err == nil || !strings.Contains(err.Error(), "closed by the peer") {
			t.Errorf("%s: after the last frame: %v", name, err)
		}
	}
}

// TestOneWrite: a frame costs one system call, the first one too.
func TestOneWrite(t *testing.T) {
	writes := 0
	out := New(wire{Writer: writerFunc(func(b []byte) (int, error) { writes++; return len(b), nil })})
	for i := range 3 {
		if err := out.Send(framed("frame")); err != nil || writes != i+1 {
			t.Fatalf("%d frames needed %d writes, %v", i+1, writes, err)
		}
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// TestBadInput: whatever the other side sends, the error says what is wrong, and no memory is taken for a
// frame that is too long.
func TestBadInput(t *testing.T) {
	for _, c := range []struct{ name, input, want string }{
		{"nothing", "", "closed by the peer"},
		{"HTTP/2", "\x00\x00\x0c\x04\x00", "does not send plain frames"},
		{"HTTP/1", "HTTP/1.1 400 Bad Request\r\n\r\n", "does not send plain frames"},
		{"another version", "frames of Pontoon, 2\r\n\r\n", "does not send plain frames"},
		{"half a preface", Preface[:7], "in the middle of a frame"},
		{"too long", Preface + "\x00\x01\x00\x01", "frame of 65537 bytes exceeds the limit of 65536"},
		{"far too long", Preface + "\xff\xff\xff\xff", "frame of 4294967295 bytes"},
		{"half a head", Preface + "\x00\x00", "in the middle of a frame"},
		{"half a short frame", Preface + "\x00\x00\x00\x05abc", "in the middle of a frame"},
		{"half a long frame", Preface + "\x00\x00\xff\xff" + strings.Repeat("x", 0xfffe), "in the middle of a frame"},
		{"a long frame without content", Preface + "\x00\x00\xff\xff", "in the middle of a frame"},
	} {
		in := New(wire{Reader: strings.NewReader(c.input)})
		if _, err := in.Receive(1 << 16); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// TestOffered: the first byte decides, and is not lost.
func TestOffered(t *testing.T) {
	for input, want := range map[string]bool{
		Preface:                            true,
		"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n": false,
		"GET / HTTP/1.0\r\n\r\n":           false,
		"\x16\x03\x01":                     false,
	} {
		conn, plain, err := Offered(wire{Reader: iotest.OneByteReader(strings.NewReader(input))})
		if err != nil {
			t.Fatal(err)
		}
		if rest, err := io.ReadAll(conn); plain != want || string(rest) != input || err != nil {
			t.Errorf("%q: plain %v, then %q, %v", input, plain, rest, err)
		}
	}
	if _, _, err := Offered(wire{Reader: strings.NewReader("")}); err == nil {
		t.Error("a connection without a byte gives no error")
	}
}

func FuzzReceive(f *testing.F) {
	f.Add([]byte(Preface + "\x00\x00\x00\x01x\x00\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		const limit = 1 << 17
		in := New(wire{Reader: iotest.HalfReader(bytes.NewReader(b))})
		for total := 0; ; {
			frame, err := in.Receive(limit)
			if err != nil {
				return
			}
			if total += Head + len(frame); len(frame) > limit || total > len(b)-len(Preface) {
				t.Fatalf("%d bytes out of %d", total, len(b))
			}
		}
	})
}

package grpcserver

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// headersMax bounds the headers of a request, counted as HTTP/2 does: 32 bytes for each besides its text.
	headersMax = 1 << 20
	// blocksMax bounds what the decoder remembers of blocks that it has seen.
	blocksMax = 32
	// timedMax bounds the heads with a timeout that it remembers. One client rarely alternates between more methods.
	timedMax = 4

	timeoutHeader = "grpc-timeout"
)

// head is what the headers of a request say. It is never changed, because calls may share it.
type head struct {
	method  *method
	timeout time.Duration // below 0: none
	// compressor is that of the request's messages. The answers have the same. Nil: none.
	compressor encoding.Compressor
	length     int64           // of the data; below 0: not said
	web        *web            // if the request is not gRPC, and not refused
	ctx        context.Context // has the client and its metadata
	refusal    *refusal        // why there is no call; nil: there is one
	reset      http2.ErrCode   // if not 0, the stream is reset instead
	size       int             // of the fields, counted like headersMax
}

// refusal is the answer to a request that is not for a handler.
type refusal struct {
	http   int
	status *status.Status
}

// headerDecoder reads the headers of the requests of a connection.
type headerDecoder struct {
	srv   *Server
	ctx   context.Context // of the connection
	hpack *hpack.Decoder
	// blocks has heads by their encoded blocks. A client that repeats a call sends the same few bytes, each
	// of which is an index into the table of headers. Any other block may change that table.
	blocks map[string]*head
	// timed has the latest heads with a timeout. Their blocks never repeat, because each call has a different one.
	timed []timedHead

	// The rest is of the block that is being read.
	fields []hpack.HeaderField
	size   int
}

// timedHead is a head with the fields that it was made of.
type timedHead struct {
	*head
	fields []hpack.HeaderField
}

func newHeaderDecoder(srv *Server, ctx context.Context) *headerDecoder {
	d := &headerDecoder{srv: srv, ctx: ctx, blocks: map[string]*head{}}
	d.hpack = hpack.NewDecoder(tableDefault, func(f hpack.HeaderField) {
		if d.size += int(f.Size()); d.size <= headersMax {
			d.fields = append(d.fields, f)
		}
	})
	d.hpack.SetMaxStringLength(headersMax)
	return d
}

// read returns what a block says. An error ends the connection.
func (d *headerDecoder) read(block []byte) (*head, error) {
	if h := d.blocks[string(block)]; h != nil {
		return h, nil
	}
	d.fields, d.size = d.fields[:0], 0
	if _, err := d.hpack.Write(block); err != nil {
		return nil, undecodable(err)
	}
	if err := d.hpack.Close(); err != nil {
		return nil, undecodable(err)
	}
	h := d.repeated()
	if h == nil {
		h = d.head()
		d.remember(h)
	}
	if !indexed(block) {
		clear(d.blocks)
	} else if len(d.blocks) < blocksMax {
		d.blocks[string(block)] = h
	}
	clear(d.fields)
	return h, nil
}

// repeated returns the head of fields that differ from those of a recent call only in a valid timeout, or nil. The calls
// share their metadata.
func (d *headerDecoder) repeated() *head {
	if d.size > tableDefault {
		return nil
	}
	var timeout time.Duration
	same := func(old, f hpack.HeaderField) bool {
		if old.Name != timeoutHeader || f.Name != timeoutHeader {
			return old == f
		}
		var err error
		timeout, err = parseTimeout(f.Value)
		return err == nil
	}
	for _, old := range d.timed {
		if slices.EqualFunc(old.fields, d.fields, same) {
			h := *old.head
			h.timeout, h.size = timeout, d.size
			return &h
		}
	}
	return nil
}

func (d *headerDecoder) remember(h *head) {
	if h.timeout >= 0 && h.refusal == nil && h.reset == 0 && d.size <= tableDefault {
		d.timed = slices.Insert(d.timed[:min(len(d.timed), timedMax-1)], 0, timedHead{h, slices.Clone(d.fields)})
	}
}

func undecodable(err error) error {
	if errors.Is(err, hpack.ErrStringLength) {
		return breaks(http2.ErrCodeEnhanceYourCalm, "a header is too long")
	}
	return breaks(http2.ErrCodeCompression, err.Error())
}

// indexed reports whether a block consists of indices of one byte.
func indexed(block []byte) bool {
	for _, c := range block {
		if c <= 0x80 || c == 0xff {
			return false
		}
	}
	return true
}

// request is what the fields of a block say.
type request struct {
	verb, path, kind, compression string
	md                            metadata.MD
	bad                           error // the last field that makes no sense
}

// head makes a head of the fields. The order of the checks is that of gRPC's own server.
func (d *headerDecoder) head() *head {
	h := &head{timeout: -1, length: -1, size: d.size}
	if d.size > headersMax {
		h.reset = http2.ErrCodeFrameSize
		return h
	}
	if !wellFormed(d.fields) {
		h.reset = http2.ErrCodeProtocol
		return h
	}
	r := request{md: make(metadata.MD, len(d.fields))}
	for _, f := range d.fields {
		if err := h.add(&r, f); err != nil {
			r.bad = err
		}
	}
	if h.reset == 0 {
		d.complete(h, &r)
	}
	return h
}

// add adds a field. An error is one of the client.
func (h *head) add(r *request, f hpack.HeaderField) (err error) {
	v := f.Value
	switch f.Name {
	case ":method":
		r.verb = v
		return nil
	case ":path":
		r.path = v
		return nil
	case "content-type":
		if r.kind = v; !isGRPC(v) {
			return nil
		}
	case timeoutHeader:
		if h.timeout, err = parseTimeout(v); err != nil {
			return fmt.Errorf("malformed grpc-timeout: %w", err)
		}
		return nil
	case "grpc-encoding":
		r.compression = v
		return nil
	case "content-length":
		if h.length, err = strconv.ParseInt(v, 10, 64); err != nil || h.length < 0 {
			h.reset = http2.ErrCodeProtocol
			return nil
		}
	case ":authority", "user-agent":
	default:
		if reserved(f.Name) {
			return nil
		}
		if strings.HasSuffix(f.Name, binarySuffix) {
			if v, err = parseBinary(v); err != nil {
				return fmt.Errorf("malformed binary metadata %q in header %q: %w", f.Value, f.Name, err)
			}
		}
	}
	r.md[f.Name] = append(r.md[f.Name], v)
	return nil
}

// complete finds the method, or the reason why there is no call.
func (d *headerDecoder) complete(h *head, r *request) {
	refuse := func(code int, c codes.Code, format string, args ...any) {
		h.refusal = &refusal{code, status.Newf(c, format, args...)}
	}
	authorities, hosts := len(r.md[":authority"]), len(r.md["host"])
	if authorities == 0 && hosts == 1 {
		r.md[":authority"] = r.md["host"]
	}
	var err error
	switch {
	case authorities > 1 || hosts > 1:
		refuse(http.StatusBadRequest, codes.Internal,
			"num values of :authority: %v, num values of host: %v, "+
				"both must only have 1 value as per HTTP/2 spec",
			authorities, hosts)
	case !isGRPC(r.kind) && d.srv.cfg.HTTP != nil:
		h.method, h.web, h.timeout, h.ctx = webMethod, newWeb(d.fields), -1, d.ctx
		return
	case !isGRPC(r.kind):
		refuse(http.StatusUnsupportedMediaType, codes.InvalidArgument,
			"invalid gRPC request content-type %q", r.kind)
	case r.bad != nil:
		refuse(http.StatusBadRequest, codes.Internal, "%v", r.bad)
	case len(r.md[":authority"]) == 0:
		refuse(http.StatusBadRequest, codes.Internal, "no host or :authority header present")
	case r.verb != http.MethodPost:
		refuse(http.StatusMethodNotAllowed, codes.Internal,
			"Received a HEADERS frame with :method %q which should be POST", r.verb)
	}
	if h.refusal != nil {
		return
	}
	delete(r.md, "host")
	if h.method, err = d.srv.find(r.path); err != nil {
		refuse(http.StatusOK, codes.Unimplemented, "%v", err)
		return
	}
	if r.compression != "" && r.compression != encoding.Identity {
		if h.compressor = encoding.GetCompressor(r.compression); h.compressor == nil {
			refuse(http.StatusOK, codes.Unimplemented,
				"grpc: Decompressor is not installed for grpc-encoding %q", r.compression)
			return
		}
	}
	h.ctx = metadata.NewIncomingContext(d.ctx, r.md)
}

// wellFormed reports whether HTTP/2 allows the headers in a request (RFC 9113, 8.2 and 8.3).
func wellFormed(fields []hpack.HeaderField) bool {
	var pseudo [3]int
	others := false
	for _, f := range fields {
		if !httpguts.ValidHeaderFieldValue(f.Value) {
			return false
		}
		if !f.IsPseudo() {
			others = true
			if f.Name == "" || !httpguts.ValidHeaderFieldName(f.Name) || strings.ToLower(f.Name) != f.Name {
				return false
			}
		}
		switch f.Name {
		case ":method":
			pseudo[0]++
		case ":scheme":
			pseudo[1]++
		case ":path":
			pseudo[2]++
		case ":authority":
		case "connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade":
			return false
		case "te":
			if f.Value != "trailers" {
				return false
			}
		default:
			if f.IsPseudo() {
				return false
			}
		}
		if f.IsPseudo() && (others || f.Value == "" && f.Name == ":path") {
			return false
		}
	}
	return pseudo == [3]int{1, 1, 1}
}

// isGRPC reports whether a content type is gRPC's, with or without the name of a codec.
func isGRPC(kind string) bool {
	rest, ok := strings.CutPrefix(strings.ToLower(kind), contentType)
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

var timeoutUnits = [256]time.Duration{
	'H': time.Hour, 'M': time.Minute, 'S': time.Second,
	'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
}

// parseTimeout reads a number of at most eight digits and its unit.
func parseTimeout(v string) (time.Duration, error) {
	if len(v) < 2 || len(v) > 9 {
		return 0, fmt.Errorf("transport: timeout string has a wrong length: %q", v)
	}
	unit := timeoutUnits[v[len(v)-1]]
	if unit == 0 {
		return 0, fmt.Errorf("transport: timeout unit is not recognized: %q", v)
	}
	n, err := strconv.ParseUint(v[:len(v)-1], 10, 32)
	if err != nil {
		return 0, err
	}
	if time.Duration(n) > maxTimeout/unit {
		return maxTimeout, nil
	}
	return time.Duration(n) * unit, nil
}

const maxTimeout = time.Duration(1<<63 - 1)

// parseBinary reads base64 with or without padding.
func parseBinary(v string) (string, error) {
	e := base64.RawStdEncoding
	if len(v)%4 == 0 {
		e = base64.StdEncoding
	}
	b, err := e.DecodeString(v)
	return string(b), err
}

package grpcserver

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// headerEncoder writes the headers and trailers of answers. The client's table of headers has two entries at
// most: the content type and the status OK. So a good answer needs three bytes for both.
//
// The blocks must be sent in the order in which they were made.
type headerEncoder struct {
	limit   uint32 // the size of the table that the client allows
	resized bool   // the client has changed it, and does not know yet that this side has noticed
	entries int    // 1: the content type; 2: also the status
}

const (
	tableDefault = 4096
	// tableNeeded is the size of both entries.
	tableNeeded = len("content-type") + len(contentType) + 32 + len("grpc-status") + 1 + 32
	contentType = "application/grpc"
	// The index of the newest entry in the client's table, and that of content-type in the table that all
	// have.
	newest            = 62
	staticContentType = 31
	staticStatus      = 8
)

// resize notes the client's setting.
func (e *headerEncoder) resize(limit uint32) {
	if limit = min(limit, tableDefault); limit != e.limit {
		e.limit, e.resized = limit, true
	}
}

// begin begins a block.
func (e *headerEncoder) begin(b []byte) []byte {
	if !e.resized {
		return b
	}
	e.resized, e.entries = false, 0
	b = append(b, 0x20) // the table is emptied, whatever sizes it had in between
	return appendInt(b, 0x20, 5, uint64(e.limit))
}

// headers appends a block with the headers of each good answer.
func (e *headerEncoder) headers(b []byte) []byte {
	b = append(e.begin(b), 0x80|staticStatus)
	switch {
	case e.entries > 0:
		return append(b, byte(0x80|(newest+e.entries-1)))
	case int(e.limit) >= tableNeeded:
		e.entries = 1
		b = append(b, 0x40|staticContentType)
	default:
		b = appendInt(b, 0, 4, staticContentType)
	}
	return appendText(b, contentType)
}

// good appends a block with the trailers of a good answer.
func (e *headerEncoder) good(b []byte) []byte {
	b = e.begin(b)
	switch e.entries {
	case 2:
		return append(b, 0x80|newest)
	case 1:
		e.entries = 2
		b = append(b, 0x40)
	default:
		b = append(b, 0)
	}
	return appendText(appendText(b, "grpc-status"), "0")
}

// appendInt appends a number whose first bits share a byte with a prefix (RFC 7541, 5.1).
func appendInt(b []byte, prefix byte, bits int, n uint64) []byte {
	most := uint64(1)<<bits - 1
	if n < most {
		return append(b, prefix|byte(n))
	}
	b = append(b, prefix|byte(most))
	for n -= most; n >= 0x80; n >>= 7 {
		b = append(b, byte(n)|0x80)
	}
	return append(b, byte(n))
}

func appendText(b []byte, s string) []byte { return append(appendInt(b, 0, 7, uint64(len(s))), s...) }

// appendField appends a header that does not enter the table.
func appendField(b []byte, name, value string) []byte {
	return appendText(appendText(append(b, 0), name), value)
}

// appendMetadata appends what a handler has set, without the names that belong to gRPC.
func appendMetadata(b []byte, md metadata.MD) []byte {
	for name, values := range md {
		if reserved(name) {
			continue
		}
		for _, v := range values {
			if strings.HasSuffix(name, binarySuffix) {
				v = base64.RawStdEncoding.EncodeToString([]byte(v))
			}
			b = appendField(b, name, v)
		}
	}
	return b
}

// binarySuffix is the end of the names of headers with any bytes.
const binarySuffix = "-bin"

const details = "grpc-status-details-bin"

// reserved reports whether handlers may not set a header.
func reserved(name string) bool {
	switch name {
	case "content-type", "user-agent", "grpc-message-type", "grpc-encoding", "grpc-message", "grpc-status",
		"grpc-timeout", "te":
		return true
	}
	return strings.HasPrefix(name, ":")
}

// appendStatus appends the status of an answer.
func appendStatus(b []byte, st *status.Status, trailer metadata.MD) []byte {
	b = appendField(b, "grpc-status", strconv.Itoa(int(st.Code())))
	if text := st.Message(); text != "" {
		b = appendField(b, "grpc-message", percent(text))
	}
	if len(st.Details()) > 0 {
		if text, err := proto.Marshal(st.Proto()); err == nil {
			b = appendField(b, details, base64.RawStdEncoding.EncodeToString(text))
			trailer = trailer.Copy()
			delete(trailer, details)
		}
	}
	return appendMetadata(b, trailer)
}

// percent encodes a text for the header grpc-message.
func percent(text string) string {
	plain := func(r rune) bool { return r >= ' ' && r <= '~' && r != '%' }
	if strings.IndexFunc(text, func(r rune) bool { return !plain(r) }) < 0 {
		return text
	}
	var out strings.Builder
	for _, r := range text { // bytes that are not UTF-8 become U+FFFD
		if plain(r) {
			out.WriteRune(r)
			continue
		}
		for _, c := range []byte(string(r)) {
			fmt.Fprintf(&out, "%%%02X", c)
		}
	}
	return out.String()
}

// endBlock completes the frame of headers that begins at at and ends with b. If it is too long for one frame,
// the rest goes into others.
func endBlock(b []byte, at int) []byte {
	length := len(b) - at - frameHeader
	if length <= frameMax {
		b[at], b[at+1], b[at+2] = byte(length>>16), byte(length>>8), byte(length)
		b[at+4] |= byte(http2.FlagHeadersEndHeaders)
		return b
	}
	stream := parseFrame(b[at:]).stream
	rest := bytes.Clone(b[at+frameHeader+frameMax:])
	b = b[:at+frameHeader+frameMax]
	b[at], b[at+1], b[at+2] = byte(frameMax>>16), byte(frameMax>>8&0xff), byte(frameMax&0xff)
	for len(rest) > 0 {
		n, end := min(len(rest), frameMax), http2.Flags(0)
		if n == len(rest) {
			end = http2.FlagContinuationEndHeaders
		}
		b = append(appendFrame(b, n, http2.FrameContinuation, end, stream), rest[:n]...)
		rest = rest[n:]
	}
	return b
}

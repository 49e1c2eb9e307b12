package grpcserver

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/net/http2"
)

const (
	frameHeader = 9
	// frameMax is the largest payload that a side may send without being asked. This server never sends or
	// takes larger ones.
	frameMax = 16 << 10
	// windowStart is the size of a flow control window before any message about it.
	windowStart = 65535
	windowMax   = 1<<31 - 1
	idMax       = 1<<31 - 1
)

// frame is a frame without its payload.
type frame struct {
	kind   http2.FrameType
	flags  http2.Flags
	stream uint32
	length int
}

func parseFrame(b []byte) frame {
	return frame{
		length: int(b[0])<<16 | int(b[1])<<8 | int(b[2]),
		kind:   http2.FrameType(b[3]), flags: http2.Flags(b[4]),
		stream: binary.BigEndian.Uint32(b[5:]) & idMax,
	}
}

func appendFrame(b []byte, length int, kind http2.FrameType, flags http2.Flags, stream uint32) []byte {
	b = append(b, byte(length>>16), byte(length>>8), byte(length), byte(kind), byte(flags))
	return binary.BigEndian.AppendUint32(b, stream)
}

func appendWindowUpdate(b []byte, stream, n uint32) []byte {
	return binary.BigEndian.AppendUint32(appendFrame(b, 4, http2.FrameWindowUpdate, 0, stream), n)
}

func appendReset(b []byte, stream uint32, code http2.ErrCode) []byte {
	return binary.BigEndian.AppendUint32(appendFrame(b, 4, http2.FrameRSTStream, 0, stream), uint32(code))
}

func appendPing(b []byte, ack http2.Flags, data []byte) []byte {
	return append(appendFrame(b, 8, http2.FramePing, ack, 0), data...)
}

func appendGoAway(b []byte, last uint32, code http2.ErrCode, text string) []byte {
	b = appendFrame(b, 8+len(text), http2.FrameGoAway, 0, 0)
	b = binary.BigEndian.AppendUint32(b, last)
	return append(binary.BigEndian.AppendUint32(b, uint32(code)), text...)
}

func appendSetting(b []byte, id http2.SettingID, value uint32) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(b, uint16(id)), value)
}

// broken is an error of the client that ends the connection.
type broken struct {
	code http2.ErrCode
	text string
}

func (e *broken) Error() string { return fmt.Sprintf("HTTP/2: %s (%v)", e.text, e.code) }

func breaks(code http2.ErrCode, text string) error { return &broken{code, text} }

// unpad returns the payload of a frame without its padding and, of HEADERS, without its priority.
func unpad(f frame, p []byte) ([]byte, error) {
	pad := 0
	if f.flags.Has(http2.FlagDataPadded) { // the same flag for HEADERS
		if len(p) == 0 {
			return nil, breaks(http2.ErrCodeFrameSize, "a padded frame without padding")
		}
		pad, p = int(p[0]), p[1:]
	}
	if f.kind == http2.FrameHeaders && f.flags.Has(http2.FlagHeadersPriority) {
		if len(p) < 5 {
			return nil, breaks(http2.ErrCodeFrameSize, "frame is too short for its priority")
		}
		if binary.BigEndian.Uint32(p)&idMax == f.stream {
			return nil, breaks(http2.ErrCodeProtocol, "a stream depends on itself")
		}
		p = p[5:]
	}
	if pad > len(p) {
		return nil, breaks(http2.ErrCodeProtocol, "more padding than payload")
	}
	return p[:len(p)-pad], nil
}

package simulate

import (
	"bytes"
	"encoding/binary"
	"math/big"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// userKey returns an addressed key. Keys with the same prefix sort as their numbers do.
func userKey(prefix string, n uint64) []byte {
	return binary.BigEndian.AppendUint64(ids.UserKey([]byte(prefix)), n)
}

// prefixSpan returns the keys with a prefix.
func prefixSpan(prefix string) ids.Span { return ids.UserPrefixSpan([]byte(prefix)) }

// shareBits is the precision of a position within a span.
const shareBits = 32

// keyNumber reads a key as a number of width bytes, so that numbers sort as keys do.
func keyNumber(key []byte, width int) *big.Int {
	padded := make([]byte, width)
	copy(padded, key)
	return new(big.Int).SetBytes(padded)
}

// keyAt returns the key that has a share of a span below it.
func keyAt(span ids.Span, share float64) []byte {
	if share >= 1 {
		return span.End
	}
	width := max(len(span.Start), len(span.End)) + shareBits/8 // leaves room between adjacent keys
	start, offset := keyNumber(span.Start, width), keyNumber(span.End, width)
	offset.Sub(offset, start).Mul(offset, big.NewInt(int64(share*(1<<shareBits)))).Rsh(offset, shareBits)
	if offset.Sign() <= 0 {
		return span.Start
	}
	return bytes.TrimRight(start.Add(start, offset).FillBytes(make([]byte, width)), "\x00")
}

// shareBelow returns the share of a span that is below one of its keys. It is the inverse of keyAt.
func shareBelow(span ids.Span, key []byte) float64 {
	width := max(len(span.Start), len(span.End), len(key))
	start, end, at := keyNumber(span.Start, width), keyNumber(span.End, width), keyNumber(key, width)
	if start.Cmp(end) == 0 { // the keys differ only in trailing zeros
		return 0
	}
	share, _ := new(big.Rat).SetFrac(at.Sub(at, start), end.Sub(end, start)).Float64()
	return share
}

// Package delta encodes a value as its differences from a similar one, such as another version of the same object.
//
// A delta is the size of the value, followed by steps. Each step has a number of literal bytes, those bytes, and the
// length and offset of a run to copy from the base. All numbers are unsigned varints. Nodes exchange this format.
package delta

import (
	"encoding/binary"
	"errors"
	"math/bits"
)

const (
	// block is the shortest run that is copied.
	block = 16
	// valueMax is more than one message between nodes can carry.
	valueMax = 16 << 20
)

// Encode returns the delta that turns base into value, or nil if it would save less than half.
func Encode(base, value []byte) []byte {
	if len(base) < block || len(value) > valueMax {
		return nil
	}
	shift := 63 - bits.Len(uint(len(base)/block))
	offsets := make([]int32, 1<<(64-shift))                         // of the blocks of base, by their hashes
	for at := (len(base)/block - 1) * block; at >= 0; at -= block { // the first of equal blocks has the longest run
		offsets[hash(base[at:])>>shift] = int32(at)
	}
	out, done := binary.AppendUvarint(nil, uint64(len(value))), 0
	for at := 0; at+block <= len(value) && len(out)+at-done <= len(value)/2+block; {
		from := int(offsets[hash(value[at:])>>shift])
		n := commonPrefix(base[from:], value[at:])
		if n < block {
			at += (at-done)/64 | 1 // speeds up in unrelated data; an odd step still meets the start of a block
			continue
		}
		for at > done && from > 0 && base[from-1] == value[at-1] {
			at, from, n = at-1, from-1, n+1
		}
		out, done = appendStep(out, value[done:at], n, from), at+n
		at = done
	}
	if len(out)+len(value)-done >= len(value)/2 {
		return nil
	}
	return appendStep(out, value[done:], 0, 0)
}

func hash(b []byte) uint64 {
	const odd = 0x9e3779b97f4a7c15
	return (binary.LittleEndian.Uint64(b)*odd ^ binary.LittleEndian.Uint64(b[8:])) * odd
}

func commonPrefix(a, b []byte) (n int) {
	most := min(len(a), len(b))
	for ; n+8 <= most; n += 8 {
		if diff := binary.LittleEndian.Uint64(a[n:]) ^ binary.LittleEndian.Uint64(b[n:]); diff != 0 {
			return n + bits.TrailingZeros64(diff)/8
		}
	}
	for n < most && a[n] == b[n] {
		n++
	}
	return n
}

func appendStep(out, literal []byte, length, offset int) []byte {
	out = append(binary.AppendUvarint(out, uint64(len(literal))), literal...)
	return binary.AppendUvarint(binary.AppendUvarint(out, uint64(length)), uint64(offset))
}

var errMalformed = errors.New("malformed delta")

// Apply returns the value that Encode was called with.
func Apply(base, delta []byte) ([]byte, error) {
	ok := true
	number := func(most int) int {
		v, n := binary.Uvarint(delta)
		if ok = ok && n > 0 && v <= uint64(most); !ok {
			return 0
		}
		delta = delta[n:]
		return int(v)
	}
	size := number(valueMax)
	value := make([]byte, 0, size)
	for ok && len(delta) > 0 {
		n := number(size - len(value))
		if n > len(delta) {
			return nil, errMalformed
		}
		value, delta = append(value, delta[:n]...), delta[n:]
		n = number(min(size-len(value), len(base)))
		from := number(len(base) - n)
		value = append(value, base[from:from+n]...)
	}
	if !ok || len(value) != size {
		return nil, errMalformed
	}
	return value, nil
}

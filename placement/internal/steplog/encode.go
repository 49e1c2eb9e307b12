package steplog

import (
	"bytes"
	"compress/flate"
	"encoding/json"
	"io"
	"time"
)

const (
	// encodedMax limits an encoded Log, which is written to the placement group's Raft log as a whole.
	encodedMax = 32 << 10
	// decodedMax is more than any Log needs before compression.
	decodedMax = 4 << 20
)

// Encode drops what has expired or does not fit, and returns the rest as compressed JSON. agreed is the time, or zero if
// the nodes disagree about it: a wrong clock must not erase the totals.
func (l *Log) Encode(agreed time.Time) []byte {
	l.Hour.expire(hour, agreed)
	l.Day.expire(day, agreed)
	l.trim()
	for {
		// None of these calls can fail: the level is valid, a Log has a JSON form, and the destination is memory.
		var out bytes.Buffer
		w, _ := flate.NewWriter(&out, flate.BestSpeed)
		_ = json.NewEncoder(w).Encode(l)
		_ = w.Close()
		if out.Len() <= encodedMax || len(l.Changes) == 0 {
			return out.Bytes()
		}
		l.Changes = l.Changes[len(l.Changes)/4+1:]
	}
}

// Decode returns the Log that Encode wrote. If the value is empty or corrupt, it returns a Log that begins now.
func Decode(value []byte, now time.Time) *Log {
	var l Log
	if len(value) == 0 || json.NewDecoder(io.LimitReader(flate.NewReader(bytes.NewReader(value)), decodedMax)).Decode(&l) != nil {
		return &Log{Since: now.UnixMilli()}
	}
	return &l
}

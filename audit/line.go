package audit

import (
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

// Record is a line of the log. Names, keys and other texts that a client chooses are written with Go's
// escapes where they are not printable, and with `\\` for a backslash; Unescape undoes that.
type Record struct {
	Time time.Time `json:"time"` // when the call ended
	Node string    `json:"node"` // the one that served it

	User        string `json:"user,omitempty"`
	Certificate string `json:"certificate,omitempty"` // the name in the client's certificate
	Serial      string `json:"serial,omitempty"`      // of the certificate
	Address     string `json:"address,omitempty"`     // the client's

	Method   string            `json:"method,omitempty"` // KV/Put
	Keys     []Key             `json:"keys,omitempty"`
	MoreKeys int               `json:"moreKeys,omitempty"` // omitted keys of a refused call
	Request  map[string]string `json:"request,omitempty"`  // what else it names
	Revision int64             `json:"revision,omitempty"` // of the response's header; 0 if a delete has found nothing
	// Succeeded says whether the compares of a Txn were true. It is nil unless the Txn has a response.
	Succeeded *bool  `json:"succeeded,omitempty"`
	Code      string `json:"code,omitempty"`    // gRPC's
	Outcome   string `json:"outcome,omitempty"` // empty: the call succeeded

	// Part numbers the lines of a record whose keys do not fit on one, from 1. Each repeats all other fields, and each but
	// the last is Continued.
	Part      int  `json:"part,omitempty"`
	Continued bool `json:"continued,omitempty"`
	// Seq numbers the lines of a process, from 1. Releases before 0.9.0 did not write it.
	Seq int64 `json:"seq,omitempty"`

	// Refusals counts the calls that were refused within a second and have no line: those of User, or of
	// Address. Such a line has no method.
	Refusals int64 `json:"refusals,omitempty"`
	// Lost counts the records that are missing before this one.
	Lost int64 `json:"lost,omitempty"`
}

// Key is a key, or the keys from Key to End, without End. The End `\x00` stands for all keys from Key on.
type Key struct {
	Key string `json:"key"`
	End string `json:"end,omitempty"`
	// Bytes is the length of the longer one of both, if they were cut.
	Bytes int `json:"bytes,omitempty"`
	// Op is what the call does with the key. It is empty if the call only names it, as a permission does.
	Op string `json:"op,omitempty"`
	// Lease is the lease that a put attaches the key to, in hexadecimal.
	Lease string `json:"lease,omitempty"`
	// Deleted is the number of keys that a delete has removed. It is nil unless the call has succeeded.
	Deleted *int64 `json:"deleted,omitempty"`
}

// The operations on keys.
const (
	OpPut     = "put"
	OpDelete  = "delete"
	OpGet     = "get" // also for prev_kv
	OpCompare = "compare"
	OpWatch   = "watch"
	OpList    = "list" // only the names of the keys were read
)

// Ops lists the operations.
var Ops = []string{OpPut, OpDelete, OpGet, OpCompare, OpWatch, OpList}

const (
	// lineEnd ends each line. The writer inserts its own fields before it.
	lineEnd = "}\n"
	// lineLimit is the size above which a record continues on another line. Container runtimes split longer lines.
	lineLimit = 16 << 10
	// lineReserve is room for the fields that number a line, and those of the writer.
	lineReserve = 128
)

// encoder has the buffers in which a record is put together.
type encoder struct {
	subject
	head, tail []byte // the fields before and after the keys, which every line of the record has
	out        []byte
}

// encode returns the lines of a call, which are valid until e is used again. It does by hand what encoding/json would do
// with a Record, which takes ten times as long.
func (l *Log) encode(e *encoder, c *Call, code codes.Code, outcome string) []byte {
	e.nodeName = l.cfg.NodeName
	e.describe(c.Request, c.Response)
	defer e.reset()
	e.head = l.appendHead(e.head[:0], c)
	e.tail = e.appendFacts(e.tail[:0])
	if !e.deletedNothing() {
		e.tail = appendNumber(e.tail, "revision", revisionOf(c.Response))
	}
	e.tail = appendResult(e.tail, c.Response, code, outcome)

	b, keys := e.out[:0], e.keys
	room := lineLimit - lineReserve - len(e.head) - len(e.tail)
	for part, more := 1, true; more; part++ {
		b = append(b, e.head...)
		b, keys = appendKeys(b, keys, room)
		if outcome == Refused { // a client without any permission must not be able to fill the log faster
			b = appendNumber(b, "moreKeys", len(keys))
			keys = nil
		}
		more = len(keys) > 0
		b = append(b, e.tail...)
		if more || part > 1 {
			b = appendNumber(b, "part", part)
		}
		if more {
			b = append(b, `,"continued":true`...)
		}
		b = append(b, lineEnd...)
	}
	e.out = b
	return b
}

func (l *Log) appendHead(b []byte, c *Call) []byte {
	b = l.appendTime(b, c.Time)
	b = append(b, l.node...)
	b = appendField(b, "user", c.User)
	b = appendField(b, "certificate", c.Certificate)
	b = appendField(b, "serial", c.Serial)
	b = appendField(b, "address", c.Address)
	return appendField(b, "method", shortName(c.Method))
}

func appendResult(b []byte, resp any, code codes.Code, outcome string) []byte {
	if txn, _ := resp.(*pb.TxnResponse); txn != nil {
		b = append(b, `,"succeeded":`...)
		b = strconv.AppendBool(b, txn.Succeeded)
	}
	b = appendField(b, "code", code.String())
	return appendField(b, "outcome", outcome)
}

// second is the beginning of the lines of a second. Without it, the time would take a quarter of the work.
type second struct {
	unix int64
	text string // to the point before the fraction
}

// appendTime begins a line. Every time has microseconds.
func (l *Log) appendTime(b []byte, t time.Time) []byte {
	now := l.second.Load()
	if unix := t.Unix(); now == nil || now.unix != unix {
		now = &second{unix, `{"time":"` + t.UTC().Format("2006-01-02T15:04:05.")}
		l.second.Store(now)
	}
	b = append(b, now.text...)
	for micros, digit := t.Nanosecond()/1000, 100_000; digit > 0; digit /= 10 {
		b = append(b, byte('0'+micros/digit%10))
	}
	return append(b, `Z"`...)
}

// appendKeys appends as many keys as fit in room bytes, but at least one. It returns the others.
func appendKeys(b []byte, keys []span, room int) (_ []byte, rest []span) {
	if len(keys) == 0 {
		return b, nil
	}
	limit := len(b) + room
	b = append(b, `,"keys":[`...)
	b = appendKey(b, &keys[0])
	for rest = keys[1:]; len(rest) > 0; rest = rest[1:] {
		longer := appendKey(append(b, ','), &rest[0])
		if len(longer) > limit {
			break
		}
		b = longer
	}
	return append(b, ']'), rest
}

func appendKey(b []byte, k *span) []byte {
	b = append(b, `{"key":`...)
	b = appendText(b, k.key)
	if len(k.end) > 0 {
		b = append(b, `,"end":`...)
		b = appendText(b, k.end)
	}
	b = appendNumber(b, "bytes", cutFrom(k))
	if k.op != "" {
		b = append(b, `,"op":"`...)
		b = append(b, k.op...)
		b = append(b, '"')
	}
	if k.lease != 0 {
		b = appendField(b, "lease", leaseText(k.lease))
	}
	if k.deleted != nil {
		b = append(b, `,"deleted":`...)
		b = strconv.AppendInt(b, *k.deleted, 10)
	}
	return append(b, '}')
}

func (s *subject) appendFacts(b []byte) []byte {
	for i := 0; i < len(s.facts); i += 2 {
		if i == 0 {
			b = append(b, `,"request":{"`...)
		} else {
			b = append(b, `,"`...)
		}
		b = append(b, s.facts[i]...)
		b = append(b, `":`...)
		b = appendText(b, s.facts[i+1])
	}
	if len(s.facts) > 0 {
		b = append(b, '}')
	}
	return b
}

// cutFrom returns how long a key was before it was cut, or 0.
func cutFrom(k *span) int {
	if n := max(len(k.key), len(k.end)); n > textMax {
		return n
	}
	return 0
}

// appendField appends a field with a text, unless that is empty.
func appendField(b []byte, name, text string) []byte {
	if text == "" {
		return b
	}
	b = append(b, `,"`...)
	b = append(b, name...)
	b = append(b, `":`...)
	return appendText(b, text)
}

// appendNumber appends a field with a number, if that is positive.
func appendNumber[T int | int64](b []byte, name string, n T) []byte {
	if n <= 0 {
		return b
	}
	b = append(b, `,"`...)
	b = append(b, name...)
	b = append(b, `":`...)
	return strconv.AppendInt(b, int64(n), 10)
}

// appendText appends a text that a client may have chosen, at most textMax bytes of it, as a JSON string.
func appendText[T string | []byte](b []byte, s T) []byte {
	s = s[:min(len(s), textMax)]
	b = append(b, '"')
	for i := range len(s) {
		if !plain(s[i]) {
			return appendEscaped(b, string(s))
		}
	}
	b = append(b, s...)
	return append(b, '"')
}

// plain reports whether a line has a character as it is.
func plain(c byte) bool { return plainBytes[c] }

// plainBytes is a table, because every byte of every key is tested.
var plainBytes = func() (table [256]bool) {
	for c := ' '; c <= '~'; c++ {
		table[c] = c != '"' && c != '\\'
	}
	return table
}()

// appendEscaped is the rest of appendText for a text that is not plain ASCII.
func appendEscaped(b []byte, s string) []byte {
	quoted := strconv.Quote(s) // has `\` and `"` only as escapes, which JSON needs to have escaped again
	for _, c := range []byte(quoted[1 : len(quoted)-1]) {
		if c == '\\' || c == '"' {
			b = append(b, '\\')
		}
		b = append(b, c)
	}
	return append(b, '"')
}

// Unescape returns a key or another text of a Record as the client has sent it.
func Unescape(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	text, err := strconv.Unquote(`"` + s + `"`)
	if err != nil {
		return s // not written by this package
	}
	return text
}

// revisionOf returns the revision in a response, or 0.
func revisionOf(resp any) int64 {
	switch r := resp.(type) {
	case *pb.PutResponse: // the one that comes most often
		return r.GetHeader().GetRevision()
	case etcdResponse:
		return r.GetHeader().GetRevision()
	case recipeResponse:
		return r.GetHeader().GetRevision()
	case revisionResponse:
		return r.GetRevision()
	}
	return 0
}

// etcdResponse is a response of etcd's API.
type etcdResponse interface{ GetHeader() *pb.ResponseHeader }

var _ etcdResponse = (*pb.TxnResponse)(nil)

// recipeResponse is a response of etcd's Lock or Election service.
type recipeResponse interface{ GetHeader() *pontoonpb.EtcdHeader }

var _ recipeResponse = (*pontoonpb.LockResponse)(nil)

// revisionResponse is an admin response with a revision.
type revisionResponse interface{ GetRevision() int64 }

var (
	_ revisionResponse = (*pontoonpb.RangeListResponse)(nil)
	_ revisionResponse = (*pontoonpb.SnapshotSaveResponse)(nil)
	_ revisionResponse = (*pontoonpb.OverviewResponse)(nil)
	_ revisionResponse = (*pontoonpb.KeysResponse)(nil)
)

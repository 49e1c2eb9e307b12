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
	Certificate string `json:"certificate,omitempty"` // the client's: common name
	Serial      string `json:"serial,omitempty"`      // of the certificate
	Address     string `json:"address,omitempty"`     // the client's

	Method   string            `json:"method,omitempty"` // KV/Put
	Keys     []Key             `json:"keys,omitempty"`
	MoreKeys int               `json:"moreKeys,omitempty"` // how many the request has besides
	Request  map[string]string `json:"request,omitempty"`  // what else it names
	Revision int64             `json:"revision,omitempty"` // of the response's header
	Code     string            `json:"code,omitempty"`     // gRPC's
	Outcome  string            `json:"outcome,omitempty"`  // empty: the call succeeded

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
}

// appendLine appends the line about a call. It does by hand what encoding/json would do with a Record,
// which takes ten times as long.
func (l *Log) appendLine(b []byte, c *Call, code codes.Code, outcome string) []byte {
	b = l.appendTime(b, c.Time)
	b = append(b, l.node...)
	b = appendField(b, "user", c.User)
	b = appendField(b, "certificate", c.Certificate)
	b = appendField(b, "serial", c.Serial)
	b = appendField(b, "address", c.Address)
	b = appendField(b, "method", shortName(c.Method))
	var s subject
	s.describe(c.Request, c.Response)
	b = s.appendTo(b)
	if r := revisionOf(c.Response); r > 0 {
		b = append(b, `,"revision":`...)
		b = strconv.AppendInt(b, r, 10)
	}
	b = append(b, `,"code":"`...)
	b = append(b, code.String()...)
	b = append(b, '"')
	b = appendField(b, "outcome", outcome)
	return append(b, lineEnd...)
}

// lineEnd ends each line. The writer puts the number of lost records before it.
const lineEnd = "}\n"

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

func (s *subject) appendTo(b []byte) []byte {
	for i, k := range s.keys[:s.n] {
		if i == 0 {
			b = append(b, `,"keys":[`...)
		} else {
			b = append(b, ',')
		}
		b = append(b, `{"key":`...)
		b = appendText(b, k.key)
		if len(k.end) > 0 {
			b = append(b, `,"end":`...)
			b = appendText(b, k.end)
		}
		b = appendNumber(b, "bytes", cutFrom(k))
		b = append(b, '}')
	}
	if s.n > 0 {
		b = append(b, ']')
	}
	b = appendNumber(b, "moreKeys", s.more)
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
func cutFrom(k span) int {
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

// appendNumber appends a field with a number, unless that is 0.
func appendNumber[T int | int64](b []byte, name string, n T) []byte {
	if n == 0 {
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
func plain(c byte) bool { return c >= ' ' && c <= '~' && c != '"' && c != '\\' }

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

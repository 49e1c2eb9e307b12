package audit

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// A query gets at most linesMax lines, and linesDefault if it names no number. The lines of one node
	// have at most answerBytesMax.
	linesMax       = 100_000
	linesDefault   = 1000
	answerBytesMax = 8 << 20
	// lineBytesMax is more than any line has.
	lineBytesMax = 256 << 10
	// oldTextMax is the textMax of releases before 0.9.0, whose lines have no Seq.
	oldTextMax = 64
	// writeTimeout is how long a query waits until the records in the ring are in the files.
	writeTimeout = time.Second
)

// Read returns the newest lines that a request asks for, of this node and of those whose files it has inherited, in the
// order in which they were written. It also returns the log's level, so that the caller can tell "nothing happened" from
// "nothing was recorded".
func (l *Log) Read(ctx context.Context, r *pontoonpb.AuditRequest) (*pontoonpb.AuditResponse, error) {
	select {
	case l.read <- struct{}{}:
		defer func() { <-l.read }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	l.writeNow(ctx)
	origins, err := l.origins()
	if err != nil {
		return nil, err
	}
	all := newQuery(r)
	for _, s := range seriesOf(append(origins, l.cfg.ID)...) {
		found, err := l.searchSeries(ctx, r, s)
		if err != nil {
			return nil, err
		}
		all.include(found)
	}
	return &pontoonpb.AuditResponse{Level: string(l.cfg.Level), Lines: all.found, More: all.more}, nil
}

// searchSeries runs a request on one series of files.
func (l *Log) searchSeries(ctx context.Context, r *pontoonpb.AuditRequest, s series) (*query, error) {
	q := newQuery(r)
	dir := l.directoryOf(s)
	numbers, err := dir.list()
	if errors.Is(err, fs.ErrNotExist) {
		return q, nil
	}
	if err != nil {
		return nil, err
	}
	for _, number := range slices.Backward(numbers) {
		older, err := l.search(ctx, q, dir.path(number))
		if err != nil {
			return nil, err
		}
		if !older {
			break
		}
	}
	return q, nil
}

// include adds what was found in another series, and orders the lines by time. An administrative line is in two series
// of its node until the first one drops it, and is kept once.
func (q *query) include(other *query) {
	if len(other.found) == 0 {
		return
	}
	if len(q.found) == 0 {
		*q = *other
		return
	}
	known := map[string]bool{}
	for _, text := range q.found {
		known[string(text)] = true
	}
	type timed struct {
		text []byte
		at   time.Time
	}
	var lines []timed
	var complete time.Time // before this, one of the two has left out lines, so the list would have gaps
	for _, from := range []*query{q, other} {
		for i, text := range from.found {
			at, _ := lineTime(text) // take has checked it
			if from == q || !known[string(text)] {
				lines = append(lines, timed{text, at})
			}
			if i == 0 && from.more && at.After(complete) {
				complete = at
			}
		}
	}
	slices.SortStableFunc(lines, func(a, b timed) int { return a.at.Compare(b.at) })
	q.found, q.more = nil, q.more || other.more
	for _, line := range lines {
		if !line.at.Before(complete) {
			q.found = append(q.found, line.text)
		}
	}
	q.cut()
}

// writeNow has the writer write the records in the ring.
func (l *Log) writeNow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	done := make(chan struct{})
	select {
	case l.asked <- done:
	case <-l.ended:
		return
	case <-ctx.Done():
		return
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// search adds the lines of one file to those that were found in newer ones. It reports whether older files
// may have more.
func (l *Log) search(ctx context.Context, q *query, path string) (older bool, err error) {
	f, err := l.cfg.FS.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil // it was the oldest, and is gone
	}
	if err != nil {
		return false, err
	}
	defer f.Close()
	newer := q.found
	q.found, q.bytes, q.begins = nil, 0, time.Time{}
	in, skip := bufio.NewReaderSize(f, lineBytesMax), false
	for ctx.Err() == nil {
		line, err := in.ReadSlice('\n')
		switch {
		case errors.Is(err, bufio.ErrBufferFull): // a machine that lost its power may leave anything
			skip = true
		case errors.Is(err, io.EOF): // the last line may not be complete yet
			q.found = append(q.found, newer...)
			q.cut()
			return !q.more && (q.begins.IsZero() || !q.begins.Before(q.since)), nil
		case err != nil:
			return false, err
		case skip:
			skip = false
		default:
			q.take(line)
		}
	}
	return false, ctx.Err()
}

// query is a request, and what was found for it.
type query struct {
	keys         *ids.Span // nil: any
	key          []byte    // the only one of keys, if there is only one
	keyText      []byte    // how every key in keys begins in a line
	user, method string
	op, lease    string // as in a line; empty: any
	userText     []byte // how user begins in a line
	since, until time.Time
	limit        int

	found  [][]byte
	bytes  int       // in found
	more   bool      // some were left out
	begins time.Time // when the first record of the file was made
}

func newQuery(r *pontoonpb.AuditRequest) *query {
	q := &query{
		user: r.User, method: r.Method, op: r.Op,
		since: time.Unix(0, r.SinceNs), limit: linesDefault,
	}
	if r.Limit > 0 {
		q.limit = int(min(r.Limit, linesMax))
	}
	if r.Lease != 0 {
		q.lease = leaseText(r.Lease)
	}
	if r.UntilNs != 0 {
		q.until = time.Unix(0, r.UntilNs)
	}
	q.userText = append([]byte(`":"`), plainPrefix([]byte(q.user), []byte(q.user))...)
	if len(r.Key) > 0 {
		s := ids.UserSpan(r.Key, r.RangeEnd)
		if q.keys = &s; s.Single() {
			q.key = r.Key
		}
		q.keyText = append([]byte(`"key":"`), plainPrefix(ids.EtcdKey(s.Start), ids.EtcdKey(s.End))...)
	}
	return q
}

// plainPrefix returns what all keys between a and b begin with, as far as every line has it unchanged.
func plainPrefix(a, b []byte) []byte {
	n := 0
	for n < min(len(a), len(b), oldTextMax) && a[n] == b[n] && plain(a[n]) {
		n++
	}
	return a[:n]
}

// mayWant reports whether a line may be wanted. It looks for a few words only, because a node may have more
// than a million lines, and to understand one takes some microseconds.
func (q *query) mayWant(line []byte) bool {
	if q.user != "" && !bytes.Contains(line, q.userText) {
		return false
	}
	if !bytes.Contains(line, []byte(q.op)) || !bytes.Contains(line, []byte(q.lease)) {
		return false
	}
	if q.method != "" {
		_, method, _ := bytes.Cut(line, []byte(`"method":"`)) // texts of clients have no bare quotes
		if end := bytes.IndexByte(method, '"'); end < 0 || !hasName(string(method[:end]), q.method) {
			return false
		}
	}
	return q.keys == nil || bytes.Contains(line, q.keyText) || bytes.Contains(line, []byte(`"end":"`))
}

// take adds a line if it is wanted.
func (q *query) take(line []byte) {
	at, ok := lineTime(line)
	if !ok {
		return
	}
	if q.begins.IsZero() {
		q.begins = at
	}
	if at.Before(q.since) || !q.until.IsZero() && !at.Before(q.until) {
		return
	}
	if q.keys != nil || q.user != "" || q.method != "" || q.op != "" || q.lease != "" {
		if !q.mayWant(line) {
			return
		}
		var r Record
		if json.Unmarshal(line, &r) != nil || !q.wants(&r) {
			return
		}
	}
	q.found = append(q.found, bytes.Clone(bytes.TrimSuffix(line, []byte("\n"))))
	if q.bytes += len(line); len(q.found) >= 2*q.limit || q.bytes >= 2*answerBytesMax {
		q.cut()
	}
}

// cut leaves only the newest lines, within the limits.
func (q *query) cut() {
	first, size := len(q.found), 0
	for first > 0 && len(q.found)-first < q.limit && size+len(q.found[first-1]) <= answerBytesMax {
		first--
		size += len(q.found[first])
	}
	q.found, q.bytes, q.more = slices.Clone(q.found[first:]), size, q.more || first > 0
}

func (q *query) wants(r *Record) bool {
	cutAt := textMax
	if r.Seq == 0 {
		cutAt = oldTextMax
	}
	user := q.user[:min(len(q.user), cutAt)]
	if user != "" && user != Unescape(cmp.Or(r.User, r.Certificate)) {
		return false
	}
	if !hasName(r.Method, q.method) {
		return false
	}
	namesLease := q.lease == "" || q.lease == r.Request["lease"]
	if namesLease && q.keys == nil && q.op == "" {
		return true
	}
	return slices.ContainsFunc(r.Keys, func(k Key) bool {
		hasOp := q.op == "" || q.op == k.Op
		hasLease := namesLease || q.lease == k.Lease
		return hasOp && hasLease && (q.keys == nil || q.touches(k, cutAt))
	})
}

// hasName reports whether a method, such as KV/Put, is meant by a name: Put, KV/Put, or the full one. An
// empty name means every method.
func hasName(method, name string) bool {
	name = shortName(name)
	return name == "" || strings.EqualFold(method, name) ||
		strings.EqualFold(method[strings.IndexByte(method, '/')+1:], name)
}

// touches reports whether a key or a range of keys may have some that are wanted. Of long ones only the
// first cutAt bytes are known.
func (q *query) touches(k Key, cutAt int) bool {
	key, end := []byte(Unescape(k.Key)), []byte(Unescape(k.End))
	if q.key != nil && len(end) == 0 && k.Bytes > 0 {
		return len(q.key) == k.Bytes && bytes.HasPrefix(q.key, key)
	}
	s := ids.UserSpan(key, end)
	if k.Bytes > 0 && len(end) == 0 {
		s.End = behind(s.Start)
	} else if len(end) == cutAt {
		s.End = behind(s.End)
	}
	return s.Overlaps(*q.keys)
}

// behind returns the first key behind all that begin with a prefix.
func behind(prefix []byte) []byte {
	end := bytes.TrimRight(prefix, "\xff")
	end = bytes.Clone(end) // not empty: it begins with the byte of the user space
	end[len(end)-1]++
	return end
}

// lineTime returns the time of a line, without reading the rest of it.
func lineTime(line []byte) (time.Time, bool) {
	rest, ok := bytes.CutPrefix(line, []byte(`{"time":"`))
	text, _, found := bytes.Cut(rest, []byte(`"`))
	at, err := time.Parse(time.RFC3339Nano, string(text))
	return at, ok && found && err == nil
}

// Package keynames gives key spans short, readable labels for lists, tables and logs.
//
// Kubernetes keys, /registry/[group/]resource/[namespace/]name, get labels such as "Pods default/a…k". Other keys are
// labeled by their common directory: "/app/config/ a…k". Labels are for people, and are not unique. They are always
// printable.
package keynames

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Of returns a label for the keys in [key, rangeEnd), as in etcd's RangeRequest. An empty rangeEnd means a single
// key, and "\0" means no upper bound.
func Of(key, rangeEnd []byte) string {
	switch next := len(rangeEnd) - 1; {
	case string(rangeEnd) == "\x00":
		rangeEnd = nil
	case next < 0, next == len(key) && rangeEnd[next] == 0 && bytes.HasPrefix(rangeEnd, key):
		return one(key)
	}
	if len(key) == 1 && key[0] == 0 {
		key = nil // the smallest key that a client may use
	}
	return span(key, rangeEnd)
}

// Whole is like Of, but names the keys exactly, however long they are: KEY, PREFIX*, or FROM … TO.
func Whole(key, rangeEnd []byte) string {
	switch {
	case len(rangeEnd) == 0:
		return Text(key)
	case string(rangeEnd) == "\x00" && string(key) <= "\x00":
		return "all keys"
	case string(rangeEnd) == "\x00":
		return Text(key) + " …"
	case bytes.Equal(rangeEnd, EndOf(key)):
		return Text(key) + "*"
	}
	return Text(key) + " … " + Text(rangeEnd)
}

// Range returns a label for a range's span, whose bounds are addressed keys.
func Range(s ids.Span) string {
	switch {
	case s.Empty():
		return "nodes, ranges and revisions" // the placement group
	case len(s.Start) == 0 || s.Start[0] != ids.SpaceUser:
		return leases(s)
	}
	end := s.End
	if len(end) == 0 || end[0] != ids.SpaceUser {
		return span(s.Start[1:], nil)
	}
	return span(s.Start[1:], end[1:])
}

// Bounds returns the exact bounds of a range, which are addressed keys.
func Bounds(start, end []byte) (from, to string) {
	from, to = ids.KeyString(start), "max"
	if bytes.Equal(start, ids.SystemSpan.Start) {
		from = "lease:min"
	}
	switch {
	case len(start) == 0: // the placement group
		to = from
	case len(end) > 0 && start[0] == end[0]:
		to = ids.KeyString(end)
	case start[0] == ids.SpaceSystem:
		to = "lease:max"
	}
	return from, to
}

// Between returns Bounds as "FROM to TO".
func Between(start, end []byte) string {
	from, to := Bounds(start, end)
	return from + " to " + to
}

// leases returns a label for a lease range, with the IDs as etcdctl prints them.
func leases(s ids.Span) string {
	words := "leases"
	if id, _, ok := ids.ParseLeaseKey(s.Start); ok {
		words += fmt.Sprintf(" from %016x", id)
	}
	if id, _, ok := ids.ParseLeaseKey(s.End); ok {
		words += fmt.Sprintf(" below %016x", id)
	}
	return words
}

// one returns a label for a single key. It is empty for an empty key.
func one(key []byte) string {
	name, rest := resourceOf(key)
	return join(name, short(rest))
}

// span returns a label for the keys in [start, end). An empty end means no upper bound.
func span(start, end []byte) string {
	if len(start) == 0 && len(end) == 0 {
		return "all keys"
	}
	if len(end) > 0 && bytes.Equal(end, EndOf(start)) {
		return below(start)
	}
	dir := common(start, end)
	name, rest := resourceOf(dir)
	if name == "" && (bytes.HasPrefix(start, registry) || bytes.HasPrefix(end, registry)) {
		return strings.TrimSpace(one(start) + " … " + one(end)) // it begins and ends at different resources
	}
	if name != "" {
		rest = bytes.TrimSuffix(rest, slash) // of a namespace
	}
	from, to := short(start[len(dir):]), ""
	if bytes.HasPrefix(end, dir) {
		to = short(bytes.TrimSuffix(end[len(dir):], []byte{0})) // an end of key+"\0" means that key is the last one
	}
	return join(join(name, short(rest)), from+"…"+to)
}

// below returns a label for the keys with a prefix.
func below(prefix []byte) string {
	name, rest := resourceOf(prefix)
	switch {
	case name != "" && len(rest) == 0, name == "" && bytes.HasSuffix(rest, slash):
		return join(name, short(rest))
	case bytes.HasSuffix(rest, slash):
		return join(name, short(bytes.TrimSuffix(rest, slash)))
	}
	return join(name, short(rest)+"*")
}

// common returns the longest directory that has all keys of a span.
func common(start, end []byte) []byte {
	for i := len(start) - 1; i >= 0 && len(end) > 0; i-- {
		if dir := start[:i+1]; start[i] == '/' && bytes.Compare(end, EndOf(dir)) <= 0 {
			return dir
		}
	}
	return nil
}

// EndOf returns the end of the keys with a prefix: the first key after all of them. It is empty if there is
// none.
func EndOf(prefix []byte) []byte {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] < 0xff {
			end := bytes.Clone(prefix[:i+1])
			end[i]++
			return end
		}
	}
	return nil
}

func join(head, rest string) string {
	if head == "" || rest == "" {
		return head + rest
	}
	return head + " " + rest
}

// partMax limits the characters shown for a part of a key. A longer part loses its middle, because its end often
// distinguishes it from its neighbors.
const partMax = 32

func short(key []byte) string {
	const most = 8 * partMax
	if len(key) > most { // do not escape bytes that will not be shown
		key = append(bytes.Clone(key[:most/2]), key[len(key)-most/2:]...)
	}
	text := []rune(Text(key))
	if len(text) <= partMax {
		return string(text)
	}
	return string(text[:partMax/2]) + "~" + string(text[len(text)-partMax/2+1:])
}

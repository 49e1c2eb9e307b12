package indoubt

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// TestFullList: a list that is truncated says so, and still covers every key of every batch.
func TestFullList(t *testing.T) {
	var parts []*pontoonpb.BatchInDoubt
	for i := range 3000 {
		key := &pontoonpb.KeySpan{Start: ids.UserKey(fmt.Append(nil, i)), End: ids.UserKey(fmt.Append(nil, i, "\x00"))}
		parts = append(parts, &pontoonpb.BatchInDoubt{Id: fmt.Sprint(i % 2), Keys: []*pontoonpb.KeySpan{key}})
	}
	list := Merge(Merge(parts)) // by a node, and then by the coordinator
	if text := Warning(list); strings.Count(text, "truncated") != 2 || strings.Count(text, "\n") > 1100 {
		t.Fatalf("got:\n%s", text)
	}
	for i, p := range parts {
		covers := func(s *pontoonpb.KeySpan) bool { return wire.SpanFromProto(s).Contains(p.Keys[0].Start) }
		if !slices.ContainsFunc(list[i%2].Keys, covers) {
			t.Fatalf("%v is not covered", p)
		}
	}
}

package problem

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// TestListFitsReport: no number of warnings crowds out a problem, and no text makes a report large or invalid.
func TestListFitsReport(t *testing.T) {
	var b Board
	b.Set("many", slices.Repeat([]*pontoonpb.Problem{ClockSkew.New(strings.Repeat("é\xff", 5000))}, 1000)...)
	b.Watch(func() []*pontoonpb.Problem { return []*pontoonpb.Problem{{Kind: "z"}} })
	list := b.List()
	if wire, err := proto.Marshal(&pontoonpb.NodeReport{Problems: list}); err != nil || len(wire) > 64<<10 || list[0].Kind != "z" {
		t.Errorf("%d bytes, first kind %s, error %v", len(wire), list[0].Kind, err)
	}
	if b.Set("many"); len(b.List()) != 1 {
		t.Errorf("after clearing: %v", b.List())
	}
}

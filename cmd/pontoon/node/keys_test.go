package node

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestKeyTreeSizes: sizes include data that is not flushed, for whole ranges and for parts of one.
func TestKeyTreeSizes(t *testing.T) {
	w, ctx := startWithUsers(t), t.Context()
	const size = 10_000
	for _, key := range []string{"/a/1", "/b/1"} {
		if _, err := w.root.Put(ctx, key, strings.Repeat("v", size)); err != nil {
			t.Fatal(err)
		}
	}
	resp, err := pontoonpb.NewAdminClient(w.root.ActiveConnection()).Keys(ctx, &pontoonpb.KeysRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if resp.Bytes/size != 2 || len(resp.Children) != 2 || resp.Children[0].Bytes/size != 1 {
		t.Errorf("got %v, want two directories of about %d bytes", resp, size)
	}
}

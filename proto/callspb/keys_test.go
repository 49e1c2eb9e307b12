package callspb_test

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Package client calls Admin.Keys with copies of its messages.
func TestKeysMessagesMatchAdmin(t *testing.T) {
	for _, pair := range [][2]proto.Message{
		{&callspb.KeysRequest{}, &pontoonpb.KeysRequest{}},
		{&callspb.KeysResponse{}, &pontoonpb.KeysResponse{}},
		{&callspb.KeyChild{}, &pontoonpb.KeyChild{}},
	} {
		copies, originals := pair[0].ProtoReflect().Descriptor().Fields(), pair[1].ProtoReflect().Descriptor().Fields()
		for i := range copies.Len() {
			f := copies.Get(i)
			if o := originals.ByName(f.Name()); o == nil || o.Number() != f.Number() || o.Kind() != f.Kind() || o.IsList() != f.IsList() {
				t.Errorf("%s differs from its namesake", f.FullName())
			}
		}
	}
}

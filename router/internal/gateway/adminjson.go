package gateway

import (
	"strings"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// AdminPath is where the JSON form of the Admin service begins.
const AdminPath = "/pontoon/v1/"

// strictMethods are the Admin methods that can change the cluster. They reject unknown JSON fields, because ignoring a
// misspelled one makes a different change: without "value" a setting is removed, and without "preview" a range is split.
var strictMethods = map[string]bool{
	pontoonpb.Admin_RangeSplit_FullMethodName:    true,
	pontoonpb.Admin_RangeMerge_FullMethodName:    true,
	pontoonpb.Admin_RangeTransfer_FullMethodName: true,
	pontoonpb.Admin_RangeMove_FullMethodName:     true,
	pontoonpb.Admin_RangeCheck_FullMethodName:    true,
	pontoonpb.Admin_NodeState_FullMethodName:     true,
	pontoonpb.Admin_NodeLog_FullMethodName:       true,
	pontoonpb.Admin_JobEnd_FullMethodName:        true,
	pontoonpb.Admin_SettingPut_FullMethodName:    true,
	pontoonpb.Admin_FinishUpgrade_FullMethodName: true,
}

// strictJSON decodes the requests of strictMethods.
var strictJSON = boundedJSON{&gw.JSONPb{}, jsonBytesMax}

// handleAdmin serves the JSON form of the Admin service. The path of a method is made of its words:
// RangeSplit is at /pontoon/v1/range/split. Streams have no JSON form.
func handleAdmin(mux *gw.ServeMux, conn grpc.ClientConnInterface) error {
	service := pontoonpb.File_admin_proto.Services().ByName("Admin")
	for i := range service.Methods().Len() {
		m := service.Methods().Get(i)
		if m.IsStreamingServer() {
			continue
		}
		req, err := newMessage(m.Input())
		if err != nil {
			return err
		}
		resp, err := newMessage(m.Output())
		if err != nil {
			return err
		}
		name, path := string(m.Name()), AdminPath+pathOf(string(m.Name()))
		if err := forward(mux, conn, string(service.FullName()), name, path, req, resp); err != nil {
			return err
		}
	}
	return nil
}

// pathOf returns the words of a name in lower case, with slashes between them.
func pathOf(name string) string {
	var out strings.Builder
	for i, c := range name {
		if i > 0 && c >= 'A' && c <= 'Z' {
			out.WriteByte('/')
		}
		out.WriteRune(c)
	}
	return strings.ToLower(out.String())
}

func newMessage(d protoreflect.MessageDescriptor) (func() proto.Message, error) {
	t, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		return nil, err
	}
	return func() proto.Message { return t.New().Interface() }, nil
}

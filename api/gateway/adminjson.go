package gateway

import (
	"errors"
	"strings"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// AdminPath is where the JSON form of the Admin service begins.
const AdminPath = "/pontoon/v1/"

// handleAdmin serves the JSON form of the Admin, Namespaces, Tenants and Usage services. The path of a method is made of its
// words: RangeSplit is at /pontoon/v1/range/split. Streams have no JSON form.
func handleAdmin(mux *gw.ServeMux, conn grpc.ClientConnInterface) error {
	return errors.Join(
		handleService(mux, conn, pontoonpb.File_admin_proto.Services().ByName("Admin")),
		handleService(mux, conn, pontoonpb.File_namespaces_proto.Services().ByName("Namespaces")),
		handleService(mux, conn, pontoonpb.File_tenants_proto.Services().ByName("Tenants")),
		handleService(mux, conn, pontoonpb.File_activity_proto.Services().ByName("Usage")))
}

func handleService(mux *gw.ServeMux, conn grpc.ClientConnInterface, service protoreflect.ServiceDescriptor) error {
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

// checkFields rejects unknown fields in the typed changes of settings, where a misspelled "preview" would make the change, and
// in the removal of a setting, which a misspelled "value" would become. Other requests ignore them, as etcd's do.
func checkFields(text []byte, req proto.Message) error {
	record, isRecord := req.(*pontoonpb.SettingRecord)
	isTyped := req.ProtoReflect().Descriptor().ParentFile() == pontoonpb.File_settings_proto
	if isTyped || isRecord && len(record.Value) == 0 {
		return protojson.Unmarshal(text, req)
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

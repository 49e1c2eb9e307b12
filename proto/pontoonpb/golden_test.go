package pontoonpb

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// TestWire lists all that nodes of different releases have to agree on: fields may be added, but none may change its number or
// type, and no number may be used again.
func TestWire(t *testing.T) {
	var lines []string
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	var message func(m protoreflect.MessageDescriptor)
	enum := func(e protoreflect.EnumDescriptor) {
		for i := range e.Values().Len() {
			v := e.Values().Get(i)
			add("enum %s %d %s", e.FullName(), v.Number(), v.Name())
		}
	}
	message = func(m protoreflect.MessageDescriptor) {
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			kind := f.Kind().String()
			if f.Message() != nil {
				kind = string(f.Message().FullName())
			} else if f.Enum() != nil {
				kind = string(f.Enum().FullName())
			}
			add("message %s %d %s %s %s", m.FullName(), f.Number(), f.Name(), f.Cardinality(), kind)
		}
		for i := range m.Messages().Len() {
			message(m.Messages().Get(i))
		}
		for i := range m.Enums().Len() {
			enum(m.Enums().Get(i))
		}
	}
	file := func(f protoreflect.FileDescriptor) bool {
		for i := range f.Messages().Len() {
			message(f.Messages().Get(i))
		}
		for i := range f.Enums().Len() {
			enum(f.Enums().Get(i))
		}
		for i := range f.Services().Len() {
			s := f.Services().Get(i)
			for j := range s.Methods().Len() {
				m := s.Methods().Get(j)
				add("method /%s/%s %s %s", s.FullName(), m.Name(), m.Input().FullName(), m.Output().FullName())
			}
		}
		return true
	}
	protoregistry.GlobalFiles.RangeFilesByPackage(packageName(), file)
	file(callspb.File_calls_proto) // clients have to agree on it, too
	slices.Sort(lines)
	golden.Check(t, "wire.txt", strings.Join(lines, "\n")+"\n")
}

func packageName() protoreflect.FullName {
	return (&RangeCall{}).ProtoReflect().Descriptor().ParentFile().Package()
}

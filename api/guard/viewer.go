package guard

import (
	"context"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A viewer (auth.ViewerRole) must not learn keys, and range boundaries are keys. Requests are checked against
// an allowlist and responses are redacted by type, so that a new field is safe by default.

// viewerFields lists the fields that a viewer may set in each request. A field that takes a key is left out,
// because repeated lookups would find the boundaries. So are those that make the cluster work: count_keys
// and await_node. The service restricts the search and the cursor of Ranges: see KeysHidden.
var viewerFields = map[protoreflect.Name][]protoreflect.Name{
	"MemoryRequest":    {"node"},
	"PlanQuery":        {"range_id", "node", "suppose", "rules", "history"},
	"RangeListRequest": {"user_only"},
	"RangeShowRequest": {"range_id"},
	"RangesRequest":    {"search", "order", "after", "limit"},
}

func viewerMayAsk(req any) bool {
	message, ok := req.(proto.Message)
	if !ok {
		return false
	}
	if q, isPlan := req.(*pontoonpb.PlanQuery); isPlan && len(q.GetRules().GetSuppose()) > 0 {
		return false // the preview of a rule counts the ranges of its prefix, which is a key
	}
	m := message.ProtoReflect()
	m.Range(func(f protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
		ok = slices.Contains(viewerFields[m.Descriptor().Name()], f.Name())
		return ok
	})
	return ok
}

// KeysHidden reports whether a request was permitted only because its client is a viewer.
func KeysHidden(ctx context.Context) bool { return limitedTo(ctx) == viewer }

// hidden replaces a key that a viewer may not see.
const hidden = "(hidden)"

// RedactResult returns the result of a call as a viewer may see it.
func RedactResult(resp any, err error) (any, error) {
	if err != nil {
		if s := status.Convert(err); redactText(s.Message()) != s.Message() {
			err = status.Error(s.Code(), redactText(s.Message()))
		}
		return nil, err
	}
	m := proto.Clone(resp.(proto.Message)) // parts of it may be shared with the service
	switch m := m.(type) {
	case *pontoonpb.SettingsResponse:
		m.Settings = slices.DeleteFunc(m.Settings, func(s *pontoonpb.SettingRecord) bool {
			return setting.RecordOf(s.Name).Read > setting.Viewer
		})
		m.Partial = true
		return m, nil
	case *pontoonpb.OverviewResponse:
		m.KeysHidden = true
	case *pontoonpb.RangesResponse:
		m.Next = m.Next[:strings.LastIndexByte(m.Next, '-')+1] // the last part is a range's start key
	}
	redact(m.ProtoReflect())
	return m, nil
}

// redact removes keys from a message: all fields of type bytes, and keys in text.
func redact(m protoreflect.Message) {
	switch m := m.Interface().(type) {
	case *pontoonpb.Descriptor:
		m.Start, m.End = redactBound(m.Start), redactBound(m.End)
		return
	case *pontoonpb.RangeRow:
		if start := m.GetRange().GetStart(); len(start) > 0 && (start[0] == ids.SpaceUser || len(start) > 1) {
			m.What = hidden
		} else {
			m.What, _, _ = strings.Cut(m.What, " below ") // the first lease range names its last ID
		}
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Kind() == protoreflect.BytesKind:
			m.Clear(f)
		case f.IsMap(): // node labels
		case f.IsList():
			for i, list := 0, v.List(); i < list.Len(); i++ {
				list.Set(i, redactValue(f, list.Get(i)))
			}
		default:
			m.Set(f, redactValue(f, v))
		}
		return true
	})
}

func redactValue(f protoreflect.FieldDescriptor, v protoreflect.Value) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.MessageKind:
		redact(v.Message())
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(redactText(v.String()))
	}
	return v
}

// redactBound keeps only the first byte of a range boundary, which tells user keys from system keys.
func redactBound(key []byte) []byte {
	if len(key) <= 1 {
		return key
	}
	return append(key[:1:1], hidden...)
}

// keysFollow precedes the only keys that are not quoted: those of unavailable ranges, in the overview.
const keysFollow = "nothing can be written to "

// redactText removes keys from a sentence. Keys are quoted, as by ids.KeyString. Everything from the first
// quote to the last one goes, because a stray quote in a node's name would break their pairing.
func redactText(text string) string {
	if before, _, ok := strings.Cut(text, keysFollow); ok {
		text = before + keysFollow + hidden
	}
	first, last := strings.IndexByte(text, '"'), strings.LastIndexByte(text, '"')
	if first == last {
		return text
	}
	return strings.Replace(text[:first]+hidden+text[last+1:], "("+hidden+")", hidden, 1)
}

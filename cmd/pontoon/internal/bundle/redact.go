package bundle

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// What a text is follows from the name of its field, in messages, settings and log lines alike.
var (
	// secrets are fields whose content is left out.
	secrets = regexp.MustCompile(`(?i)passw|token|secret|credential|private|authorization|values?$|^value\.`)
	// keyed are fields with keys.
	keyed = regexp.MustCompile(`(?i)^(keys?|prefix|prefixes|anchor|span|start|end|range_end|below|next|after|auditReads)$`)
	// named are fields with users and roles, or with what identifies a user.
	named = regexp.MustCompile(`(?i)^(users?|roles?|by|certificate|subject)$`)
	// spanText is what remains of a formatted key or span without its quoted parts.
	spanText = regexp.MustCompile(`^([\[\](), …-]|system:|end|max|\(\d+ bytes\))*$`)
	// ownSettings are the settings that Pontoon defines, and the parts of their names that it has chosen.
	ownSettings = regexp.MustCompile(`^(balance|leaders|paused|events)$|^(quota/(prefix|user)|backup/[a-z]+)/`)
)

const (
	leftOut = "(left out)"
	// worded is the name of message fields with words for keys, such as "Pods default/web".
	worded = "what"
)

// field redacts the text of a field.
func (r *Redactor) field(name, text string) string {
	switch {
	case keyed.MatchString(name):
		if rest := quoted.ReplaceAllString(text, ""); rest != text && spanText.MatchString(rest) {
			return r.Text(text)
		}
		return r.Key(audit.Unescape(text))
	case named.MatchString(name):
		return r.name(text)
	case name == "client": // an address, or a user if there is one
		if _, err := netip.ParseAddrPort(text); err == nil {
			return text
		}
		return r.name(text)
	case name == "setting", name == "quota":
		return r.settingName(text)
	}
	return r.Text(text)
}

// settingName redacts the name of a setting, which may end with a prefix, a user or a backup location.
func (r *Redactor) settingName(name string) string {
	own := ownSettings.FindString(name)
	rest := name[len(own):]
	if own == "quota/user/" {
		return own + r.name(rest)
	}
	return own + r.Key(rest)
}

// Message returns a message as JSON. All its bytes are taken for keys.
func (r *Redactor) Message(m proto.Message) []byte {
	out, err := json.MarshalIndent(r.message(m.ProtoReflect()), "", " ")
	if err != nil { // a number that JSON does not have
		return []byte(strconv.Quote(err.Error()) + "\n")
	}
	return append(out, '\n')
}

func (r *Redactor) message(m protoreflect.Message) map[string]any {
	out := map[string]any{}
	setting, _ := m.Interface().(*pontoonpb.SettingRecord)
	hasNames := hasUnquotedNames(m.Interface())
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name := string(f.Name())
		switch {
		case setting != nil && name == "name":
			out[name] = r.settingName(setting.Name)
		case setting != nil && name == "value":
			out[name] = r.setting(setting)
		case secrets.MatchString(name), name == worded, hasNames && (name == "text" || name == "remedy"):
			out[name] = leftOut
		case f.IsMap():
			of := map[string]any{}
			v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				of[r.Text(k.String())] = r.scalar(f.MapValue(), v)
				return true
			})
			out[name] = of
		case f.IsList():
			list := make([]any, v.List().Len())
			for i := range list {
				list[i] = r.scalar(f, v.List().Get(i))
			}
			out[name] = list
		default:
			out[name] = r.scalar(f, v)
		}
		return true
	})
	return out
}

// hasUnquotedNames reports whether the text or remedy of a message names a user or an adoption in a way that Text cannot
// recognize. An adoption often has the name of its tenant.
func hasUnquotedNames(m proto.Message) bool {
	switch m := m.(type) {
	case *pontoonpb.Paused:
		return true
	case *pontoonpb.Problem:
		return m.Kind == problem.AdoptionBehind.Name
	case *pontoonpb.NodeProblem:
		return m.Kind == problem.AdoptionBehind.Name
	}
	return false
}

func (r *Redactor) scalar(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch f.Kind() {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		return r.message(v.Message())
	case protoreflect.BytesKind:
		return r.addressed(v.Bytes())
	case protoreflect.StringKind:
		return r.field(string(f.Name()), v.String())
	case protoreflect.EnumKind:
		if e := f.Enum().Values().ByNumber(v.Enum()); e != nil {
			return string(e.Name())
		}
		return int32(v.Enum())
	}
	return v.Interface()
}

// setting returns the value of a setting of the cluster. Only Pontoon's own JSON has a known structure.
func (r *Redactor) setting(s *pontoonpb.SettingRecord) any {
	v, ok := parse(s.Value)
	if _, isText := v.(string); ok && !isText && ownSettings.MatchString(s.Name) {
		return r.json("", v)
	}
	return fmt.Sprintf("(%d bytes left out)", len(s.Value))
}

// parse reads JSON without changing its numbers.
func parse(text []byte) (v any, ok bool) {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	return v, d.Decode(&v) == nil && !d.More()
}

// json redacts a value that was read from JSON. name is that of its field.
func (r *Redactor) json(name string, v any) any {
	if secrets.MatchString(name) {
		return leftOut
	}
	switch v := v.(type) {
	case string:
		return r.field(name, v)
	case []any:
		for i := range v {
			v[i] = r.json(name, v[i])
		}
	case map[string]any:
		out := map[string]any{}
		for k, of := range v {
			out[r.Text(k)] = r.json(k, of)
		}
		return out
	}
	return v
}

// logFirst are the fields of a log line that come first. They and the last ones are about the program.
var (
	logFirst = []string{"ts", "level", "logger", "caller"}
	logLast  = "stacktrace"
)

// Log returns log lines, each of which is a JSON object.
func (r *Redactor) Log(lines []byte) []byte {
	var out bytes.Buffer
	for line := range bytes.Lines(lines) {
		v, ok := parse(line)
		fields, isObject := v.(map[string]any)
		if !ok || !isObject {
			out.WriteString(r.Text(strings.ToValidUTF8(string(line), "?")))
			continue
		}
		write := func(name string, v any) {
			text, err := json.Marshal(v)
			if err != nil {
				text = []byte(`""`)
			}
			out.WriteString(
				map[bool]string{true: "{", false: ","}[out.Len() == 0 || out.Bytes()[out.Len()-1] == '\n'],
			)
			out.WriteString(strconv.Quote(name) + ":")
			out.Write(text)
		}
		for _, name := range logFirst {
			if v, ok := fields[name]; ok {
				write(name, v)
				delete(fields, name)
			}
		}
		write("msg", r.json("msg", fields["msg"]))
		delete(fields, "msg")
		stack, hasStack := fields[logLast]
		delete(fields, logLast)
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			write(name, r.json(name, fields[name]))
		}
		if hasStack {
			write(logLast, stack)
		}
		out.WriteString("}\n")
	}
	return out.Bytes()
}

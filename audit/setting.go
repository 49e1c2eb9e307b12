package audit

import (
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// fieldsMax limits the fields of a setting in one line.
const fieldsMax = 32

var (
	// ownSettings are the settings that Pontoon defines. Others may hold anything, so only their size is recorded.
	ownSettings = regexp.MustCompile(`^(balance|leaders|paused|events|rules)$|^(quota|backup|rule)/`)
	fieldName   = regexp.MustCompile(`^[A-Za-z]\w{0,31}$`)
	secretText  = regexp.MustCompile(`(?i)passw|token|secret|credential|private`)
	// urlExtras are the parts of a URL that may hold credentials.
	urlExtras = regexp.MustCompile(`(://)[^/\s"]*@|\?[^\s"]*`)
	// durationFields are stored in nanoseconds.
	durationFields = regexp.MustCompile(`^(every|full|keep|holdMax|\w+After)$`)
)

// describeSetting records the name of a setting and what it is set to. Each field of a JSON object is a fact
// of its own, so that the limit on texts does not cut off the later ones.
func (s *subject) describeSetting(r *pontoonpb.SettingRecord) {
	s.say("setting", withoutCredentials(r.Name))
	if r.Force {
		s.say("force", "true")
	}
	var fields map[string]json.RawMessage
	switch {
	case len(r.Value) == 0:
		s.say("value", "(removed)")
	case !ownSettings.MatchString(r.Name):
		s.say("value", "("+strconv.Itoa(len(r.Value))+" bytes)")
	case json.Unmarshal(r.Value, &fields) != nil || len(fields) == 0:
		s.say("value", fieldText("", r.Value))
	default:
		for _, name := range fieldNames(fields) {
			s.say("value."+name, fieldText(name, fields[name]))
		}
	}
}

func fieldNames(fields map[string]json.RawMessage) []string {
	names := slices.Sorted(maps.Keys(fields))
	names = slices.DeleteFunc(names, func(name string) bool { return !fieldName.MatchString(name) })
	return names[:min(len(names), fieldsMax)]
}

// describeFields records the fields that a typed change of settings names, and each entry of its maps.
func (s *subject) describeFields(name string, value json.RawMessage) {
	var fields map[string]json.RawMessage
	if json.Unmarshal(value, &fields) != nil {
		compact, _ := json.Marshal(value) // protojson adds random spaces
		s.say(name, strings.ReplaceAll(withoutCredentials(string(compact)), `"`, ""))
	}
	for _, field := range fieldNames(fields) {
		s.describeFields(strings.TrimPrefix(name+"."+field, "."), fields[field])
	}
}

func fieldText(name string, value []byte) string {
	text := string(value)
	if secretText.MatchString(name) || secretText.MatchString(text) {
		return "(hidden)"
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && durationFields.MatchString(name) {
		return time.Duration(n).String()
	}
	return strings.ReplaceAll(withoutCredentials(text), `"`, "")
}

func withoutCredentials(text string) string {
	if !strings.Contains(text, "://") {
		return text
	}
	return urlExtras.ReplaceAllString(text, "$1")
}

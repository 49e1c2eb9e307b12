package setting

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/quantity"
)

// Rebalancing has a cluster's rebalancing settings, and converts them to and from the text that operators use.
type Rebalancing struct {
	// Values has those that differ from their defaults, in their stored form. Members of a newer release stay unchanged.
	Values  map[string]json.RawMessage
	Ignored []error // the invalid stored values, which are not in Values
	Follows bool    // Replication is FollowMembers
}

// autoReplicas makes the replication factor follow the members. It is stored as the absence of Replicas, with Replication.
const autoReplicas = "auto"

// ReadRebalancing parses Balance and Replication.
func ReadRebalancing(settings map[string][]byte) *Rebalancing {
	stored := ParseBalance(settings[Balance])
	return &Rebalancing{Values: stored.Valid, Ignored: stored.Invalid, Follows: string(settings[Replication]) == FollowMembers}
}

// Value returns the value of Balance.
func (r *Rebalancing) Value() []byte {
	value, _ := json.Marshal(r.Values) // it was JSON before
	return value
}

// set stores a value, or removes the setting if that is nil.
func (r *Rebalancing) set(name string, value any) {
	delete(r.Values, name)
	if value != nil {
		r.Values[name], _ = json.Marshal(value) // numbers and texts always have a JSON form
	}
}

// Number returns the value of a numeric field, or 0 if it is not set.
func (r *Rebalancing) Number(f *Field) (n float64) {
	_ = json.Unmarshal(r.Values[f.Name], &n) // fails only if the setting is absent
	return n
}

// List returns the value of a field of that kind, or nil if it is not set.
func (r *Rebalancing) List(f *Field) (list []string) {
	_ = json.Unmarshal(r.Values[f.Name], &list) // as in Number
	return list
}

// Default describes the default of a field in this cluster.
func (r *Rebalancing) Default(f *Field) string {
	if f == Replicas && r.Follows {
		return autoReplicas
	}
	return f.FormatDefault()
}

// Text prints the value of a field, which may be its default.
func (r *Rebalancing) Text(f *Field) string {
	raw, n := r.Values[f.Name], r.Number(f)
	var label string
	switch {
	case f.Kind == Label && json.Unmarshal(raw, &label) == nil && label != "":
		return label
	case f.Kind == List && r.List(f) != nil:
		return strings.Join(r.List(f), ",")
	case f.Kind == Policy && raw != nil && string(raw) != "null":
		return Policies[int(n)]
	case n == 0:
		return r.Default(f)
	}
	rounded := f.Format(n)
	if size, _ := quantity.Parse(rounded); f.Kind == Size && float64(size) != n {
		return fmt.Sprintf("%.0f B", n) // saved output must set the same size again
	}
	return rounded
}

// Change sets a field from an operator's text. An empty text restores the default, and so does the text that describes it. The
// value that is shown changes nothing, so that saved output does not turn defaults into settings.
func (r *Rebalancing) Change(f *Field, text string) error {
	if text != "" && text == r.Text(f) {
		return nil
	}
	if f == Replicas && text == autoReplicas {
		r.Follows = true
		text = ""
	}
	value, size, err := f.parse(text)
	automatic := f == SplitBytes && text == "auto" || f == MergeBytes && text == "splitBytes / 4" // as 0.6.0 prints it
	switch {
	case text == "", automatic, err != nil && text == f.DefaultText:
		value = nil
	case err != nil:
		return fmt.Errorf("%s: %w", f.Name, err)
	case !f.InRange(size):
		return fmt.Errorf("%s: %s is out of range: expected %s", f.Name, text, f.Limits())
	}
	r.set(f.Name, value)
	return nil
}

// parse returns a value in its stored form. It also returns it as a number to compare with the limits, or 0 if there are none.
func (f *Field) parse(text string) (value any, size float64, err error) {
	switch f.Kind {
	case List:
		return strings.Split(text, ","), 0, nil
	case Label:
		if !ValidLabel(text) {
			return nil, 0, fmt.Errorf("invalid label %q: expected a zone or NAME=VALUE", text)
		}
		if text == f.FormatDefault() {
			return nil, 0, nil
		}
		return text, 0, nil
	case Policy:
		if i := slices.Index(Policies, text); i >= 0 {
			return i, 0, nil
		}
		if text == AutoPolicy {
			return json.RawMessage("null"), 0, nil
		}
		return nil, 0, fmt.Errorf("invalid value %q: expected one of %s, %s", text, strings.Join(Policies, ", "), AutoPolicy)
	case Duration:
		d, err := time.ParseDuration(text)
		if err != nil || d <= 0 {
			return nil, 0, fmt.Errorf("invalid duration %q: expected a value such as 90s or 1h30m", text)
		}
		return int64(d), float64(d), nil
	case Size:
		n, ok := quantity.Parse(text)
		if !ok || n == 0 || n >= 1<<63 {
			return nil, 0, fmt.Errorf("invalid size %q: expected a value such as 64MiB, 10Gi or 10G", text)
		}
		return uint64(n), float64(n), nil
	case Count:
		n, err := strconv.Atoi(text)
		if err != nil || n <= 0 {
			return nil, 0, fmt.Errorf("invalid value %q: expected a positive number", text)
		}
		return n, float64(n), nil
	}
	n, err := strconv.ParseFloat(text, 64)
	if err != nil || !(n > 0) {
		return nil, 0, fmt.Errorf("invalid value %q: expected a positive number", text)
	}
	return n, n, nil
}

func (r *Rebalancing) pauses() (is map[string]bool) {
	if json.Unmarshal(r.Values[Paused], &is) != nil || is == nil { // absent, or null
		return map[string]bool{}
	}
	return is
}

// Paused returns the schedulers that are paused, most urgent first.
func (r *Rebalancing) Paused() []string {
	is := r.pauses()
	return slices.DeleteFunc(slices.Clone(Schedulers), func(name string) bool { return !is[name] })
}

// Pause pauses or resumes schedulers.
func (r *Rebalancing) Pause(names []string, paused bool) error {
	is := r.pauses()
	for _, name := range names {
		if !slices.Contains(Schedulers, name) {
			return fmt.Errorf("unknown scheduler %.40q: expected one of %s", name, strings.Join(Schedulers, ", "))
		}
		is[name] = paused
	}
	maps.DeleteFunc(is, func(_ string, paused bool) bool { return !paused })
	r.set(Paused, nil)
	if len(is) > 0 {
		r.set(Paused, is)
	}
	return nil
}

// FixedSizeWarning returns the lines of a warning if the settings turn off the automatic size of ranges. Either size does that.
func (r *Rebalancing) FixedSizeWarning() []string {
	split := r.Number(SplitBytes)
	if split == 0 && r.Number(MergeBytes) == 0 {
		return nil
	}
	return []string{
		fmt.Sprintf("Warning: while splitBytes or mergeBytes is set, ranges are split at a fixed size of %s. "+
			"To return to automatic sizes, run:", SplitBytes.Format(cmp.Or(split, SplitBytes.Default))),
		"  pontoon balance settings splitBytes= mergeBytes= --yes",
	}
}

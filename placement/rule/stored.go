package rule

import (
	"encoding/json"
	"slices"
)

// stored is a rule in the form of its setting. Releases up to 0.8.0 always fall back, and have no field for it. So here,
// unlike in a file, an absent field means true, and their settings, Raft logs and backups keep their meaning. Only a
// strict rule is written with the field, which leaves all others readable after a rollback.
type stored struct {
	Rule
	// Fallback is raw, because 0.8.0 rejects the field in a batch even if it is null.
	Fallback json.RawMessage `json:"fallback,omitempty"`
}

func (r *Rule) stored() stored {
	s := stored{Rule: *r}
	if r.Strict() {
		s.Fallback = json.RawMessage("false")
	}
	return s
}

func (s stored) rule() *Rule {
	r := s.Rule
	r.Fallback = r.Confines() && string(s.Fallback) != "false"
	return &r
}

// storedRules returns the rules that writing a setting sets. Invalid JSON sets none.
func storedRules(name string, value []byte) []stored {
	var (
		batch storedBatch
		one   stored
	)
	switch {
	case name == BatchSetting && json.Unmarshal(value, &batch) == nil:
		return batch.Set
	case IsSetting(name) && json.Unmarshal(value, &one) == nil:
		return []stored{one}
	}
	return nil
}

// StatesFallback reports whether a change of a setting has the field fallback, which 0.8.0 does not know.
func StatesFallback(name string, value []byte) bool {
	return slices.ContainsFunc(storedRules(name, value), func(s stored) bool { return s.Fallback != nil })
}

// ImpliesFallback reports whether a change of a setting has a rule that falls back without saying so.
func ImpliesFallback(name string, value []byte) bool {
	return slices.ContainsFunc(storedRules(name, value), func(s stored) bool { return s.Confines() && s.Fallback == nil })
}

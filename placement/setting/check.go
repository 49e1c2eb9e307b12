package setting

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Invalid returns the client's error for a rejected value, or nil if err is nil.
func Invalid(err error) error {
	if err == nil {
		return nil
	}
	return status.Errorf(codes.InvalidArgument, "pontoon: %v", err)
}

// Check returns why a value must not be stored in any cluster. An empty value removes a setting. Settings that this
// package does not know can have any value.
func Check(name string, value []byte) error {
	if name == "" || !utf8.ValidString(name) {
		return fmt.Errorf("invalid setting name %.40q: expected at least one character of UTF-8", name)
	}
	if len(value) == 0 {
		return nil
	}
	r := RecordOf(name)
	if err := r.unusable(name, value); err != nil || r.checkNew == nil {
		return err
	}
	return r.checkNew(name, value)
}

// unusable returns why the readers of a setting ignore a value, or a part of it.
func (r *Record) unusable(name string, value []byte) error {
	if len(value) == 0 || r.check == nil {
		return nil
	}
	return r.check(name, value)
}

func decodesAs[T any](name string, value []byte) error { return Decode(name, value, new(T)) }

// Decode parses the JSON of a new value. It rejects unknown fields, which are usually misspelled ones.
func Decode(name string, value []byte, into any) error {
	dec := json.NewDecoder(bytes.NewReader(value))
	dec.DisallowUnknownFields()
	if err := cmp.Or(json.Unmarshal(value, &struct{}{}), dec.Decode(into)); err != nil {
		return fmt.Errorf("invalid value of the setting %q: %w", name, err)
	}
	return nil
}

func checkBatch(_ string, value []byte) error {
	var b rule.Batch
	if _, err := rule.Expand(rule.BatchSetting, value); err != nil {
		return err
	}
	if err := Decode(rule.BatchSetting, value, &b); err != nil {
		return err
	}
	seen := map[string]bool{}
	for _, r := range b.Set {
		if err := r.Check(); err != nil {
			return err
		}
		if seen[r.Prefix] {
			return fmt.Errorf("invalid batch of placement rules: there are two rules for %v", &r)
		}
		seen[r.Prefix] = true
	}
	return nil
}

// Admit is Check, plus the checks that depend on the cluster's current settings. It returns a gRPC status.
func Admit(name string, value []byte, stored map[string][]byte) error {
	if err := Check(name, value); err != nil {
		return Invalid(err)
	}
	switch {
	case name == Balance: // clients replace the whole value, and keep the members that they do not know
		kept := ParseBalance(stored[name]).unknown
		for _, text := range ParseBalance(value).unknown {
			if !slices.Contains(kept, text) {
				return Invalid(errors.New(text))
			}
		}
	case isQuota(name, value) && !isQuota(name, stored[name]) && quota.Count(stored) >= quota.Max:
		return status.Errorf(codes.FailedPrecondition, "pontoon: the maximum of %d quotas has been reached; remove one first", quota.Max)
	}
	return nil
}

// Ignored explains which stored values have no effect.
func Ignored(stored map[string][]byte) (out []error) {
	for _, name := range slices.Sorted(maps.Keys(stored)) {
		if name == Balance { // its fields are ignored one by one
			out = append(out, ParseBalance(stored[name]).Invalid...)
		} else if err := RecordOf(name).unusable(name, stored[name]); err != nil {
			out = append(out, err)
		}
	}
	if n := quota.Count(stored); n > quota.Max {
		out = append(out, fmt.Errorf("there are %d quotas, and only the first %d by name apply", n, quota.Max))
	}
	return out
}

func checkBalance(_ string, value []byte) error { return cmp.Or(ParseBalance(value).Invalid...) }

func checkReplication(name string, value []byte) error {
	if string(value) != FollowMembers {
		return fmt.Errorf("invalid value %.40q of the setting %q: expected %q, or none", value, name, FollowMembers)
	}
	return nil
}

func checkLeaders(name string, value []byte) error {
	if !satisfies(value, func(c LeadersChoice) bool { return c.Load >= 0 }) {
		return fmt.Errorf("invalid value %.40q of the setting %q: use pontoon balance settings leaderPolicy=POLICY", value, name)
	}
	return nil
}

func checkRule(name string, value []byte) error {
	_, err := rule.Parse(name, value)
	return err
}

func checkQuota(name string, value []byte) error {
	_, _, err := quota.Parse(name, value)
	return err
}

// checkSchedule checks only what makes a schedule run. The admin API is stricter, but the backups of a stored schedule are
// worth more than none.
func checkSchedule(name string, value []byte) error {
	type schedule struct{ Every time.Duration }
	if !satisfies(value, func(s schedule) bool { return s.Every > 0 }) {
		return fmt.Errorf("invalid backup schedule in the setting %q: expected JSON with a positive interval", name)
	}
	return nil
}

func isQuota(name string, value []byte) bool {
	_, ok, _ := quota.Parse(name, value)
	return ok
}

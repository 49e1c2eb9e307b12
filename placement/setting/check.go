package setting

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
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
	if errs := unusable(name, value); len(errs) > 0 || len(value) == 0 {
		return cmp.Or(errs...)
	}
	switch {
	case isQuota(name, value):
		return Decode(name, value, &quota.Limits{})
	case rule.IsSetting(name):
		return Decode(name, value, &rule.Rule{})
	case name == rule.BatchSetting:
		return checkBatch(value)
	}
	return nil
}

// Decode parses the JSON of a new value. It rejects unknown fields, which are usually misspelled ones.
func Decode(name string, value []byte, into any) error {
	dec := json.NewDecoder(bytes.NewReader(value))
	dec.DisallowUnknownFields()
	if err := cmp.Or(json.Unmarshal(value, &struct{}{}), dec.Decode(into)); err != nil {
		return fmt.Errorf("invalid value of the setting %q: %w", name, err)
	}
	return nil
}

func checkBatch(value []byte) error {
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
		out = append(out, unusable(name, stored[name])...)
	}
	if n := quota.Count(stored); n > quota.Max {
		out = append(out, fmt.Errorf("there are %d quotas, and only the first %d by name apply", n, quota.Max))
	}
	return out
}

// unusable returns why the readers of a setting ignore a value, or parts of it.
func unusable(name string, value []byte) []error {
	var err error
	switch {
	case len(value) == 0:
	case name == Balance:
		return ParseBalance(value).Invalid
	case name == Replication && string(value) != FollowMembers:
		err = fmt.Errorf("invalid value %.40q of the setting %q: expected %q, or none", value, name, FollowMembers)
	case name == Leaders && !satisfies(value, func(c LeadersChoice) bool { return c.Load >= 0 }):
		err = fmt.Errorf("invalid value %.40q of the setting %q: use pontoon balance settings leaderPolicy=POLICY", value, name)
	case strings.HasPrefix(name, gate.SettingPrefix):
		err = gate.CheckSetting(name, value)
	case rule.IsSetting(name):
		_, err = rule.Parse(name, value)
	default:
		_, _, err = quota.Parse(name, value)
	}
	if err == nil {
		return nil
	}
	return []error{err}
}

func isQuota(name string, value []byte) bool {
	_, ok, _ := quota.Parse(name, value)
	return ok
}

// Package quota bounds what a prefix of keys, or a user, may take of a cluster. Quotas are settings of the
// cluster, see Quota. The placement leader adds up what all nodes report, and tells each node what is used
// up. A node keeps that in its Table, which its ranges and its front door ask.
package quota

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Limits are what a quota allows. 0 is no limit.
type Limits struct {
	Bytes       int64 `json:"bytes,omitempty"`       // of keys and values, with their uncompacted history
	Keys        int64 `json:"keys,omitempty"`        // that live
	Writes      int64 `json:"writes,omitempty"`      // puts and deletes per second
	Watchers    int64 `json:"watchers,omitempty"`    // at once
	Reads       int64 `json:"reads,omitempty"`       // gets and lists per second
	Connections int64 `json:"connections,omitempty"` // at once
	Leases      int64 `json:"leases,omitempty"`      // at once
}

// ByName returns the fields of l by their names in JSON, which are also those of the commands' flags.
func (l *Limits) ByName() map[string]*int64 {
	return map[string]*int64{
		"bytes": &l.Bytes, "keys": &l.Keys, "writes": &l.Writes, "watchers": &l.Watchers, "reads": &l.Reads,
		"connections": &l.Connections, "leases": &l.Leases,
	}
}

// Map returns the limits that are set, by name.
func (l *Limits) Map() map[string]int64 {
	set := map[string]int64{}
	for name, limit := range l.ByName() {
		if *limit != 0 {
			set[name] = *limit
		}
	}
	return set
}

// Quota is the limits of a prefix of etcd keys, or of a user.
type Quota struct {
	Prefix, User string // one of them is set
	Limits
}

// Max is how many quotas a cluster may have, because each node hears of those in use every other second.
const Max = 10_000

// The names of the settings.
const (
	prefixSetting = "quota/prefix/"
	userSetting   = "quota/user/"
)

// Setting returns the name of the setting that holds the quota.
func (q *Quota) Setting() string {
	if q.User != "" {
		return userSetting + q.User
	}
	return prefixSetting + q.Prefix
}

// PrefixOf returns the prefix of the quota in a setting, or "" if it has none.
func PrefixOf(setting string) string {
	if prefix, ok := strings.CutPrefix(setting, prefixSetting); ok {
		return prefix
	}
	return ""
}

// Value returns the value of the setting.
func (q *Quota) Value() []byte {
	b, err := json.Marshal(q.Limits)
	if err != nil {
		panic(err) // numbers always have a JSON form
	}
	return b
}

// String returns the quota's name for people. Two quotas never have the same.
func (q *Quota) String() string {
	if q.User != "" {
		return "user " + q.User
	}
	if strings.HasPrefix(q.Prefix, "user ") || strings.HasPrefix(q.Prefix, `"`) ||
		strconv.Quote(q.Prefix) != `"`+q.Prefix+`"` {
		return strconv.Quote(q.Prefix)
	}
	return q.Prefix
}

// Check returns what is wrong with a quota, or nil.
func (q *Quota) Check() error {
	switch l := &q.Limits; {
	case (q.Prefix == "") == (q.User == ""):
		return errors.New("invalid quota: expected either a key prefix or a user")
	case !utf8.ValidString(q.Prefix + q.User):
		return fmt.Errorf("invalid quota name %q: expected UTF-8", q.Prefix+q.User)
	case l.Bytes < 0 || l.Keys < 0 || l.Writes < 0 || l.Watchers < 0 || l.Reads < 0 || l.Connections < 0 || l.Leases < 0:
		return errors.New("invalid limit: expected a positive number, or 0 to remove it")
	case *l == Limits{}:
		return errors.New("a quota needs a limit")
	case q.User != "" && (l.Bytes > 0 || l.Keys > 0):
		return errors.New("byte and key limits apply only to a prefix; a user can have read, write, watcher, connection and lease limits")
	case q.User == "" && l.Connections > 0:
		return errors.New("a connection limit applies only to a user")
	case q.User == "" && l.Leases > 0:
		return errors.New("a lease limit applies only to a user")
	}
	return nil
}

// Parse reads a setting. ok is false if the setting is not a quota, or one that was removed.
func Parse(name string, value []byte) (q Quota, ok bool, err error) {
	if user, found := strings.CutPrefix(name, userSetting); found {
		q.User = user
	} else if q.Prefix, found = strings.CutPrefix(name, prefixSetting); !found {
		return q, false, nil
	}
	if len(value) == 0 {
		return q, false, nil
	}
	if err = json.Unmarshal(value, &q.Limits); err == nil {
		err = q.Check()
	}
	if err != nil {
		return q, false, fmt.Errorf("the setting %s is not a quota: %w", name, err)
	}
	return q, true, nil
}

// IsSetting reports whether a setting is named like a quota.
func IsSetting(name string) bool {
	return strings.HasPrefix(name, prefixSetting) || strings.HasPrefix(name, userSetting)
}

// Count returns the number of settings that are named like quotas, without parsing them.
func Count(settings map[string][]byte) (n int) {
	for name, value := range settings {
		if len(value) > 0 && IsSetting(name) {
			n++
		}
	}
	return n
}

// Measured reports whether ranges count the bytes and keys under the quota. Metrics show them even without a limit.
func (q *Quota) Measured() bool { return q.User == "" }

// Span returns the addressed keys that begin with the quota's prefix.
func (q *Quota) Span() ids.Span { return ids.UserPrefixSpan([]byte(q.Prefix)) }

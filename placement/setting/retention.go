package setting

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// RetentionPolicy says how much history automatic compaction keeps. It is the value of Retention, as JSON. At most one field is
// set, and the zero value turns automatic compaction off.
type RetentionPolicy struct {
	Period    time.Duration `json:"period,omitempty"`
	Revisions int64         `json:"revisions,omitempty"`
}

// Off reports whether the history stays until a client compacts it.
func (p RetentionPolicy) Off() bool { return p == RetentionPolicy{} }

func (p RetentionPolicy) String() string {
	switch {
	case p.Period > 0:
		return humanize.Days(p.Period)
	case p.Revisions > 0:
		return humanize.GroupedCount(int(p.Revisions), "revision")
	}
	return "off"
}

// ReadRetention returns the retention that is in effect. That is the stored one if there is one, and otherwise that of the flags.
func ReadRetention(stored map[string][]byte, flags RetentionPolicy) (_ RetentionPolicy, isSet bool) {
	p, err := parseRetention(stored[Retention])
	if err != nil {
		return flags, false
	}
	return p, true
}

// Valid reports whether the policy is off, or has exactly one field, which is within its limits.
func (p RetentionPolicy) Valid() bool {
	byPeriod := p.Period >= time.Second && p.Revisions == 0
	byRevisions := p.Period == 0 && p.Revisions > 0
	return byPeriod || byRevisions || p.Off()
}

func parseRetention(value []byte) (p RetentionPolicy, _ error) {
	if err := json.Unmarshal(value, &p); err != nil || !p.Valid() {
		return p, fmt.Errorf("invalid value %.40q of the setting %q: use pontoon cluster retention", value, Retention)
	}
	return p, nil
}

func checkRetention(_ string, value []byte) error {
	_, err := parseRetention(value)
	return err
}

package cli

import (
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// DaysValue is a duration that may be given in days.
type DaysValue struct{ To *time.Duration }

func (v DaysValue) String() string { return humanize.Days(*v.To) }

func (v DaysValue) Set(text string) (err error) {
	*v.To, err = parseDays(text)
	return err
}

func (v DaysValue) Type() string { return "duration" }

// ListValue is a comma-separated list of words.
type ListValue struct{ To *[]string }

func (v ListValue) Set(s string) error {
	*v.To = nil
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part != "" {
			*v.To = append(*v.To, part)
		}
	}
	return nil
}

func (v ListValue) Type() string { return "list" }

func (v ListValue) String() string { return strings.Join(*v.To, ",") }

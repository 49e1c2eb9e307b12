package cli

import (
	"fmt"
	"strings"
	"time"
)

// DaysValue is a duration that may be given in days.
type DaysValue struct{ To *time.Duration }

func (v DaysValue) String() string {
	switch {
	case v.To == nil || *v.To == 0:
		return "0"
	case *v.To%(24*time.Hour) == 0:
		return fmt.Sprintf("%dd", *v.To/(24*time.Hour))
	}
	text := v.To.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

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

func (v ListValue) String() string {
	if v.To == nil {
		return ""
	}
	return strings.Join(*v.To, ",")
}

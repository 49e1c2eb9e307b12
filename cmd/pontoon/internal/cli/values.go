package cli

import (
	"fmt"
	"strconv"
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

// ParseSize reads a number of bytes, with or without a unit.
func ParseSize(text string) (uint64, error) {
	number, unit := strings.TrimSpace(text), uint64(1)
	for i, u := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if rest, ok := strings.CutSuffix(number, u); ok {
			number, unit = strings.TrimSpace(rest), 1<<(10*(i+1))
		}
	}
	f, err := strconv.ParseFloat(number, 64)
	if err != nil || !(f > 0) || f*float64(unit) >= 1<<63 {
		return 0, fmt.Errorf("invalid size %q: expected a value such as 64MiB", text)
	}
	return uint64(f * float64(unit)), nil
}

// ListValue is a comma-separated list of words.
type ListValue struct{ To *[]string }

func (v ListValue) Set(s string) error {
	*v.To = nil
	for _, part := range strings.Split(s, ",") {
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

package servercmd

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// Flag value types that pflag lacks. Each writes directly into its configuration field.

// urlsValue is a comma-separated list of URLs.
type urlsValue struct {
	flag string
	to   *[]url.URL
}

func (v urlsValue) Set(s string) (err error) {
	*v.to, err = node.ParseURLs(v.flag, s)
	return err
}

func (v urlsValue) Type() string { return "urls" }

func (v urlsValue) String() string {
	parts := make([]string, len(*v.to))
	for i := range *v.to {
		parts[i] = (*v.to)[i].String()
	}
	return strings.Join(parts, ",")
}

// sizeValue is a number of bytes, with or without a unit.
type sizeValue struct{ to *int64 }

func (v sizeValue) Set(s string) error {
	if s == "0" {
		*v.to = 0
		return nil
	}
	n, err := cli.ParseSize(s)
	if err == nil {
		*v.to = int64(n)
	}
	return err
}

func (v sizeValue) Type() string { return "bytes" }

func (v sizeValue) String() string {
	if *v.to == 0 {
		return ""
	}
	return strconv.FormatInt(*v.to, 10)
}

// millisValue is a number of milliseconds, the form of etcd's heartbeat and election times.
type millisValue struct{ to *time.Duration }

func (v millisValue) Set(s string) error {
	n, err := strconv.ParseUint(s, 10, 32)
	if err != nil {
		return fmt.Errorf("expected a number of milliseconds, got %q", s)
	}
	*v.to = time.Duration(n) * time.Millisecond
	return nil
}

func (v millisValue) Type() string { return "ms" }

func (v millisValue) String() string { return strconv.FormatInt(v.to.Milliseconds(), 10) }

// originsValue is a comma-separated list of web origins.
type originsValue struct{ to *[]string }

func (v originsValue) Set(s string) error {
	if err := (cli.ListValue{To: v.to}).Set(s); err != nil {
		return err
	}
	for i, part := range *v.to {
		origin, err := gateway.ParseOrigin(part)
		if err != nil {
			return err
		}
		(*v.to)[i] = origin
	}
	return nil
}

func (v originsValue) Type() string   { return "list" }
func (v originsValue) String() string { return cli.ListValue{To: v.to}.String() }

// metricsValue is etcd's level of detail of metrics.
type metricsValue struct{ extensive *bool }

func (v metricsValue) Set(s string) error {
	if s != "basic" && s != "extensive" {
		return fmt.Errorf("expected basic or extensive, got %q", s)
	}
	*v.extensive = s == "extensive"
	return nil
}

func (v metricsValue) Type() string { return "basic|extensive" }

func (v metricsValue) String() string {
	if *v.extensive {
		return "extensive"
	}
	return "basic"
}

// splitsValue says where the user space is split: a number of ranges, or the keys themselves.
type splitsValue struct{ to *[][]byte }

func (v splitsValue) Set(s string) (err error) {
	*v.to, err = parseSplits(s)
	return err
}

func (v splitsValue) Type() string { return "n|keys" }

func (v splitsValue) String() string {
	parts := make([]string, len(*v.to))
	for i, k := range *v.to {
		parts[i] = strings.Trim(strconv.Quote(string(k)), `"`)
	}
	return strings.Join(parts, ",")
}

// devSplitsValue is splitsValue for keys that people type: a number of ranges divides letters and digits, with and
// without a leading slash. A server's flag cannot do the same, because its keys are part of the cluster ID.
type devSplitsValue struct{ splitsValue }

func (v devSplitsValue) Set(s string) error {
	if err := v.splitsValue.Set(s); err != nil {
		return err
	}
	if n, err := strconv.Atoi(s); err == nil && n > 1 {
		*v.to = slices.Concat(cli.SplitKeys([]byte("/"), cli.Alphanumeric, n-n/2), [][]byte{[]byte("0")},
			cli.SplitKeys(nil, cli.Alphanumeric, n/2))
	}
	return nil
}

// labelsValue is a comma-separated list of name=value pairs.
type labelsValue struct{ to *map[string]string }

func (v labelsValue) Set(s string) error {
	labels := map[string]string{}
	for part := range strings.SplitSeq(s, ",") {
		name, value, ok := strings.Cut(strings.TrimSpace(part), "=")
		if !ok || name == "" {
			return fmt.Errorf("expected name=value, got %q", part)
		}
		if value != "" { // a pod's zone may be unknown
			labels[name] = value
		}
	}
	*v.to = labels
	return nil
}

func (v labelsValue) Type() string { return "labels" }

func (v labelsValue) String() string {
	var parts []string
	for name, value := range *v.to {
		parts = append(parts, name+"="+value)
	}
	slices.Sort(parts)
	return strings.Join(parts, ",")
}

// parseSplits reads a number n of ranges, or a comma-separated list of keys. For a number, the splits divide
// the keys evenly by their first two bytes, or three if two are too few. Keys may contain
// Go's escapes (\x00, \u00e9).
func parseSplits(s string) ([][]byte, error) {
	if s == "" {
		return nil, nil
	}
	if n, err := strconv.Atoi(s); err == nil {
		if n < 1 || n > 100_000 {
			return nil, fmt.Errorf("invalid range count %d: expected 1 to 100000", n)
		}
		keys := make([][]byte, 0, n-1)
		for i := 1; i < n; i++ {
			at := int64(i) << 24 / int64(n)
			key := []byte{byte(at >> 16), byte(at >> 8), byte(at)}
			if n <= 1<<16 {
				key = key[:2]
			}
			keys = append(keys, key)
		}
		return keys, nil
	}
	var keys [][]byte
	for part := range strings.SplitSeq(s, ",") {
		if strings.Contains(part, `\`) {
			unquoted, err := strconv.Unquote(`"` + part + `"`)
			if err != nil {
				return nil, fmt.Errorf("invalid escape sequence in %q", part)
			}
			part = unquoted
		}
		keys = append(keys, []byte(part))
	}
	return keys, nil
}

// inertValue stores the value of an etcd flag that Pontoon accepts but ignores.
type inertValue struct{ text string }

func (v *inertValue) Set(s string) error { v.text = s; return nil }
func (v *inertValue) String() string     { return v.text }
func (v *inertValue) Type() string       { return "value" }

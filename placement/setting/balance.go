package setting

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// Format prints a number in the field's unit.
func (f *Field) Format(n float64) string {
	switch f.Kind {
	case Size:
		return humanize.Bytes(uint64(n))
	case Duration:
		d := time.Duration(forever)
		if n < forever {
			d = time.Duration(n)
		}
		return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(d.String())
	}
	return strconv.FormatFloat(n, 'f', -1, 64)
}

// FormatDefault describes the default.
func (f *Field) FormatDefault() string {
	if f.DefaultText != "" {
		return f.DefaultText
	}
	return strings.Replace(f.Format(f.Default), ".0 ", " ", 1)
}

// Limits describes the valid numbers. It is empty for other kinds.
func (f *Field) Limits() string {
	switch f.Max {
	case 0:
		return ""
	case forever:
		return "at least " + f.Format(f.Min)
	}
	return f.Format(f.Min) + " to " + f.Format(f.Max)
}

// InRange reports whether a number is within the limits, or zero.
func (f *Field) InRange(n float64) bool { return n == 0 || f.Min <= n && n <= f.Max }

// ValidLabel reports whether a text is a valid value of the kind Label.
func ValidLabel(text string) bool {
	name, value, named := strings.Cut(text, "=")
	return !named || name != "" && value != ""
}

// check reports whether a stored value is valid, and what is expected.
func (f *Field) check(raw []byte) (ok bool, expected string) {
	inRange := func(n uint64) bool { return n <= forever && f.InRange(float64(n)) }
	switch f.Kind {
	case List:
		return json.Unmarshal(raw, new([]string)) == nil, "a list of label names"
	case Label:
		return satisfies(raw, ValidLabel), "a zone or NAME=VALUE"
	case Policy:
		return satisfies(raw, func(i uint8) bool { return int(i) < len(Policies) }), "0 (gathered), 1 (spread) or null (auto)"
	case Number:
		return satisfies(raw, f.InRange), f.Limits()
	case Size:
		return satisfies(raw, inRange), f.Limits() + ", in bytes"
	case Duration:
		return satisfies(raw, inRange), f.Limits() + ", in nanoseconds"
	}
	return satisfies(raw, inRange), "an integer from " + f.Limits()
}

func satisfies[T any](raw []byte, valid func(T) bool) bool {
	var v T
	return json.Unmarshal(raw, &v) == nil && valid(v)
}

// BalanceValue is a parsed value of Balance.
type BalanceValue struct {
	// Valid has the members that are not Invalid. Those that this release does not know are among them, because a newer
	// release may have stored them.
	Valid   map[string]json.RawMessage
	Invalid []error
	unknown []string // describes the unknown fields and schedulers
}

// ParseBalance checks each member of a value of Balance on its own, so that an invalid one does not affect the others.
func ParseBalance(value []byte) BalanceValue {
	b := BalanceValue{Valid: map[string]json.RawMessage{}}
	if len(value) > 0 && json.Unmarshal(value, &struct{}{}) != nil {
		b.Invalid = []error{errors.New("invalid rebalancing settings: expected a JSON object")}
		return b
	}
	// A map would hide duplicate members, which earlier releases all apply. The syntax has been checked.
	dec := json.NewDecoder(bytes.NewReader(value))
	for _, _ = dec.Token(); dec.More(); {
		var raw json.RawMessage
		token, _ := dec.Token()
		_ = dec.Decode(&raw)
		name, _ := token.(string)
		b.add(name, raw)
	}
	return b
}

func (b *BalanceValue) add(name string, raw json.RawMessage) {
	ok, expected := true, ""
	switch f := Named(name); {
	case f != nil:
		name = f.Name
		ok, expected = f.check(raw)
	case strings.EqualFold(name, Paused):
		var paused map[string]bool
		name, ok, expected = Paused, json.Unmarshal(raw, &paused) == nil, `an object such as {"merge":true}`
		for _, s := range slices.Sorted(maps.Keys(paused)) {
			if !slices.Contains(Schedulers, s) {
				b.unknown = append(b.unknown, fmt.Sprintf("unknown scheduler %.40q: expected one of %s", s, strings.Join(Schedulers, ", ")))
			}
		}
	case strings.EqualFold(name, "home"): // part of an encoded balancer.Settings, but the placement leader sets it
		return
	default:
		b.unknown = append(b.unknown, fmt.Sprintf("unknown rebalancing setting %.40q; run pontoon balance settings to list them", name))
	}
	if !ok {
		text := strings.ToValidUTF8(string(raw), "?") // errors travel in protobuf strings
		b.Invalid = append(b.Invalid, fmt.Errorf("invalid rebalancing setting %s=%.40s: expected %s", name, text, expected))
		return
	}
	b.Valid[name] = raw
}

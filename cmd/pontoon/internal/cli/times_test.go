package cli

import (
	"testing"
	"time"
)

func TestParseMoment(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 12, 25, 10, 0, 0, 0, berlin)
	for text, want := range map[string]string{
		"09:30":                     "2026-12-25T08:30:00Z",
		"21:30:05":                  "2026-12-24T20:30:05Z",
		"08:30 UTC":                 "2026-12-25T08:30:00Z",
		"2026-07-01":                "2026-06-30T22:00:00Z",
		"2026-12-25 02:11":          "2026-12-25T01:11:00Z",
		"2026-12-25T02:11:43":       "2026-12-25T01:11:43Z",
		"2026-12-25T02:11:43.25Z":   "2026-12-25T02:11:43.25Z",
		"2026-12-25 02:11:43 UTC":   "2026-12-25T02:11:43Z",
		"2026-12-25 02:11:43 -0500": "2026-12-25T07:11:43Z",
		"5m":                        "2026-12-25T08:55:00Z",
		"2d":                        "2026-12-23T09:00:00Z",
		"1d12h ago":                 "2026-12-23T21:00:00Z",
		TimeText(now):               "2026-12-25T09:00:00Z",
		"":                          "",
		"d":                         "",
		"-5m":                       "",
		"1d-5m":                     "",
		"65535d2562047h":            "",
		"2026-02-30":                "",
		"2026-12-25 02:11:43 CST":   "", // ambiguous
	} {
		got := ""
		if at, err := ParseMoment(text, now); err == nil {
			got = at.UTC().Format(time.RFC3339Nano)
		}
		if got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}

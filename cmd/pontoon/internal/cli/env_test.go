package cli

import "testing"

func TestTidy(t *testing.T) {
	for in, want := range map[string]string{
		"n1": "n1", " n1\t": "n1", "n1\r": "n1", "\ufeffn1": "n1", `"n1"`: "n1", "'n1'\r\n": "n1", "“n1”": "n1", `" n1 "`: "n1", "n1\u00a0": "n1",
		`"a","b"`: `"a","b"`, `"`: `"`, `""`: "", `a"b`: `a"b`, `"a'`: `"a'`, `{"maxsize": 1}`: `{"maxsize": 1}`, "my name": "my name",
	} {
		if got := Tidy(in); got != want {
			t.Errorf("%q becomes %q, want %q", in, got, want)
		}
	}
}

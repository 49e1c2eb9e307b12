package textfile

import "testing"

func TestDecode(t *testing.T) {
	for _, raw := range []string{"a\nb", "\ufeffa\nb", "\ufeffa\n\ufeffb", "\xff\xfea\x00\n\x00b\x00", "\xfe\xff\x00a\x00\n\xfe\xff\x00b"} {
		if got := Decode([]byte(raw)); string(got) != "a\nb" {
			t.Errorf("%q: got %q", raw, got)
		}
	}
	for _, raw := range []string{"", "a", "\xe9 is Latin-1"} {
		if got := Decode([]byte(raw)); string(got) != raw {
			t.Errorf("%q: got %q", raw, got)
		}
	}
}

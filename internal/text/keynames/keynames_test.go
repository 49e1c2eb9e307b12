package keynames

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestOf(t *testing.T) {
	for _, tc := range []struct{ key, end, want string }{
		{"/registry/pods/default/web", "", "Pods default/web"},
		{"/registry/pods/default/web", "/registry/pods/default/web\x00", "Pods default/web"},
		{"/registry/pods/a", "/registry/pods/k", "Pods a…k"},
		{"/registry/pods/", "/registry/pods0", "Pods"},
		{"/registry/pods/x", "/registry/pods0", "Pods x…"},
		{"/registry/pods/", "/registry/pods/k", "Pods …k"},
		{"/registry/pods/", "/registry/pods/k\x00", "Pods …k"},
		{"/registry/pods/default/a", "/registry/pods/default/k", "Pods default a…k"},
		{"/registry/pods/default/a", "/registry/pods/kube-system/k", "Pods default/a…kube-system/k"},
		{"/registry/pods/default/web-", "/registry/pods/default/web.", "Pods default/web-*"},
		{"/registry/leases/kube-node-lease/", "/registry/leases/kube-node-lease0", "Leases kube-node-lease"},
		{"/registry/minions/n1", "", "Nodes n1"},
		{"/registry/services/specs/default/", "/registry/services/specs/default0", "Services default"},
		{"/registry/services/endpoints/", "/registry/services/endpoints0", "Endpoints"},
		{"/registry/a.io/certificates/", "/registry/a.io/certificates0", "certificates.a.io"},
		{"/registry/cert-manager.io/certificates/a/b", "", "certificates.cert-manager.io a/b"},
		{"/registry/leases/a/b", "/registry/minions/", "Leases a/b … Nodes"},
		{"/registry/secrets/x", "\x00", "Secrets x …"},
		{"\x00", "/registry/pods/a", "… Pods a"},
		{"/registry/", "/registry0", "/registry/"},
		{"/registry/health", "", "/registry/health"},
		{"\x00", "\x00", "all keys"},
		{"", "\x00", "all keys"},
		{"/app/config/a", "/app/config/k", "/app/config/ a…k"},
		{"/app/", "/app0", "/app/"},
		{"user:1", "user:2", "user:1*"},
		{"user:10", "user:25", "user:10…user:25"},
		{"m", "\x00", "m…"},
		{"\x00", "m", "…m"},
		{"\xff\xff", "\x00", `\xff\xff…`},
		{"a\nb\u202ec", "", `a\nb\u202ec`},
		{strings.Repeat("ab", 40), "", strings.Repeat("ab", 8) + "~b" + strings.Repeat("ab", 7)},
	} {
		if got := Of([]byte(tc.key), []byte(tc.end)); got != tc.want {
			t.Errorf("%q to %q: %q, want %q", tc.key, tc.end, got, tc.want)
		}
	}
}

func TestRange(t *testing.T) {
	key := func(s string) []byte { return ids.UserKey([]byte(s)) }
	for _, tc := range []struct {
		span ids.Span
		want string
	}{
		{ids.UserSpace, "all keys"},
		{ids.Span{Start: ids.UserSpace.Start, End: key("m")}, "…m"},
		{ids.Span{Start: key("/registry/pods/a"), End: key("/registry/pods/k")}, "Pods a…k"},
		{ids.Span{Start: key("m"), End: ids.UserSpace.End}, "m…"},
		{ids.SystemSpan, "leases"},
		{ids.Span{}, "nodes, ranges and revisions"},
	} {
		if got := Range(tc.span); got != tc.want {
			t.Errorf("%v: %q, want %q", tc.span, got, tc.want)
		}
	}
}

func TestText(t *testing.T) {
	for key, want := range map[string]string{
		"/a b'\"c":         "/a b'\"c",
		"Grüße 世界":         "Grüße 世界",
		"\x00\x1b[31m":     `\x00\x1b[31m`,
		`back\slash`:       `back\\slash`,
		"\u2066a\u200bb":   `\u2066a\u200bb`,
		"\u3164\U000e0001": `\u3164\U000e0001`,
		"a\xc3":            `a\xc3`,
	} {
		if got := Text([]byte(key)); got != want {
			t.Errorf("%q: %s, want %s", key, got, want)
		}
	}
}

// TestAnyBytes: whatever the bytes are, the words are printable and short, and the text of a key says exactly
// which key it is.
func TestAnyBytes(t *testing.T) {
	seed := longtest.NextSeed(t)
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	parts := []string{
		"/",
		"/registry/",
		"pods/",
		"a.b/",
		"\x00",
		"\xff",
		"\u202e",
		"x",
		"ü",
		"\n",
		"\\",
		`"`,
		"services/",
		"specs/",
	}
	random := func() []byte {
		var b []byte
		for range rng.IntN(6) {
			b = append(b, parts[rng.IntN(len(parts))]...)
		}
		return b
	}
	for range 20_000 {
		a, b := random(), random()
		words := Of(a, b)
		if !utf8.ValidString(words) || utf8.RuneCountInString(words) > 6*partMax {
			t.Fatalf("%q to %q: %q", a, b, words)
		}
		for _, c := range words {
			if !strconv.IsPrint(c) || unicode.Is(unicode.Bidi_Control, c) {
				t.Fatalf("%q to %q: %q has %U", a, b, words, c)
			}
		}
		back, err := strconv.Unquote(`"` + strings.ReplaceAll(Text(a), `"`, `\"`) + `"`)
		if err != nil || back != string(a) {
			t.Fatalf("%q: %s is read as %q, %v", a, Text(a), back, err)
		}
	}
}

func BenchmarkOf(b *testing.B) {
	from, to := []byte("/registry/pods/default/a"), []byte("/registry/pods/kube-system/k")
	b.ReportAllocs()
	for b.Loop() {
		Of(from, to)
	}
}

func TestWhole(t *testing.T) {
	const long = "/objects/photos/2026/07/14/obj-0290052.dat"
	for _, c := range []struct{ key, end, want string }{
		{long, "", long},
		{long + "/", long + "0", long + "/*"},
		{long, long + "x", long + " … " + long + "x"},
		{long, "\x00", long + " …"},
		{"\x00", "\x00", "all keys"},
		{"a\n", "", `a\n`},
	} {
		if got := Whole([]byte(c.key), []byte(c.end)); got != c.want {
			t.Errorf("%q to %q: got %q, want %q", c.key, c.end, got, c.want)
		}
	}
}

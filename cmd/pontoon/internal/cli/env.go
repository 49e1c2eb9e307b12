package cli

import (
	"strings"
	"unicode"

	"github.com/spf13/pflag"
)

// ReadEnviron reads the environment variables. If they come from a file, the name of the first one may begin
// with the file's byte-order mark.
func ReadEnviron(environ []string) map[string]string {
	env := map[string]string{}
	for _, kv := range environ {
		if k, v, ok := strings.Cut(kv, "="); ok {
			env[strings.TrimPrefix(k, "\ufeff")] = v
		}
	}
	return env
}

// EnvKey returns the name of the environment variable for a flag.
func EnvKey(prefix string, f *pflag.Flag) string {
	return prefix + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
}

// quotes are the pairs of quotes that are removed. They include those that word processors insert.
var quotes = [...][2]string{{`"`, `"`}, {"'", "'"}, {"“", "”"}, {"‘", "’"}, {"„", "“"}}

// Tidy returns a setting without the characters around it. Quotes are removed only as a pair without other
// quotes inside, because "a","b" is a list.
func Tidy(s string) string {
	s = strings.TrimFunc(s, invisible)
	for _, q := range quotes {
		inner, ok := strings.CutPrefix(s, q[0])
		if inner, ok2 := strings.CutSuffix(inner, q[1]); ok && ok2 && !strings.Contains(inner, q[0]) && !strings.Contains(inner, q[1]) {
			return strings.TrimFunc(inner, invisible)
		}
	}
	return s
}

// invisible reports whether a character is a blank, a control character, or a mark that editors and web pages
// add.
func invisible(r rune) bool {
	return unicode.IsSpace(r) || unicode.IsControl(r) || unicode.Is(unicode.Cf, r)
}

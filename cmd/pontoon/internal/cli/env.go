package cli

import (
	"strings"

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

// Tidy returns a setting without white space and one pair of quotes around it, which docker --env-file passes on. Quotes
// stay if there are others inside, because "a","b" is a list.
func Tidy(s string) string {
	s = strings.TrimSpace(s)
	for _, quote := range []string{`"`, "'"} {
		if strings.HasPrefix(s, quote) && strings.HasSuffix(s, quote) && strings.Count(s, quote) == 2 {
			return strings.TrimSpace(s[1 : len(s)-1])
		}
	}
	return s
}

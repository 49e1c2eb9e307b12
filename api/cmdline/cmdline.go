// Package cmdline serves Go's debug pages that show the command line. They need no credentials, so the values
// of flags that hold keys or secrets are hidden.
package cmdline

import (
	"encoding/json"
	"expvar"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
)

const hidden = "(hidden)"

var (
	private  = regexp.MustCompile(`^--?(initial-splits|audit-reads|import|[\w-]*token)$`)
	userinfo = regexp.MustCompile(`://[^/@,]*@`)
)

func public(args []string) []string {
	out := slices.Clone(args)
	for i, arg := range args {
		name, _, joined := strings.Cut(arg, "=")
		switch {
		case i > 0 && private.MatchString(args[i-1]):
			out[i] = hidden
		case joined && private.MatchString(name):
			out[i] = name + "=" + hidden
		default:
			out[i] = userinfo.ReplaceAllString(arg, "://")
		}
	}
	return out
}

// Vars serves /debug/vars.
func Vars(w http.ResponseWriter, _ *http.Request) {
	var fields []string
	expvar.Do(func(v expvar.KeyValue) {
		value := v.Value.String()
		if v.Key == "cmdline" {
			text, _ := json.Marshal(public(os.Args)) // strings always have a JSON form
			value = string(text)
		}
		fields = append(fields, fmt.Sprintf("%q: %s", v.Key, value))
	})
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	_, _ = io.WriteString(w, "{\n"+strings.Join(fields, ",\n")+"\n}\n")
}

// Pprof serves /debug/pprof/cmdline.
func Pprof(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = io.WriteString(w, strings.Join(public(os.Args), "\x00"))
}

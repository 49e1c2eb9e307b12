package servercmd

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/pflag"
)

// tidyValue removes what files and guides leave around a setting: quotes that `docker --env-file` keeps, the
// CR of a Windows line, blanks. Every flag has a tidyValue, so all sources of settings are
// read alike.
type tidyValue struct {
	pflag.Value
	given, taken string // by the last Set
}

func (v *tidyValue) Set(s string) error {
	v.given, v.taken = s, cli.Tidy(s)
	return v.Value.Set(v.taken)
}

// tidied returns a warning for each setting that was not taken literally.
func (o *serverOptions) tidied() (warnings []string) {
	o.flags.VisitAll(func(f *pflag.Flag) {
		if v := f.Value.(*tidyValue); v.given != v.taken {
			warnings = append(warnings, fmt.Sprintf("--%s: interpreting %q as %q; remove the surrounding characters", f.Name, v.given, v.taken))
		}
	})
	return warnings
}

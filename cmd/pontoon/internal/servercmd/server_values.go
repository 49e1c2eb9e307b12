package servercmd

import (
	"errors"
	"fmt"
	"strconv"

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
	return clearError(v.taken, v.Value.Set(v.taken))
}

// clearError returns the error of a setting without the names of Go's functions.
func clearError(s string, err error) error {
	bad := new(strconv.NumError)
	switch {
	case !errors.As(err, &bad):
		return err
	case bad.Func == "ParseBool":
		return fmt.Errorf("expected true or false, got %q", s)
	case errors.Is(err, strconv.ErrRange):
		return fmt.Errorf("%s is out of range", s)
	}
	return fmt.Errorf("expected a number without a unit or sign, got %q", s)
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

package cli

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/quantity"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// ParseSize reads a positive number of bytes, with or without a unit.
func ParseSize(text string) (uint64, error) {
	size, ok := quantity.Parse(text)
	if !ok || size == 0 || size >= 1<<63 {
		return 0, fmt.Errorf("invalid size %q: expected a value such as 64MiB, 10Gi or 10G", text)
	}
	return uint64(size), nil
}

// unitValue is an integer flag that holds a size.
type unitValue struct{ pflag.Value }

// AcceptUnits lets an integer flag take a size with a unit, and shows its default in MiB if that is exact.
func AcceptUnits(fs *pflag.FlagSet, name string) {
	f := fs.Lookup(name)
	f.Value = unitValue{f.Value}
	if n, _ := strconv.ParseInt(f.DefValue, 10, 64); n > 0 && n%(1<<20) == 0 {
		f.DefValue = strconv.FormatInt(n>>20, 10) + "MiB"
	}
}

func (v unitValue) Set(s string) error {
	switch _, err := strconv.ParseInt(s, 0, 64); {
	case err == nil:
		return v.Value.Set(s)
	case errors.Is(err, strconv.ErrRange):
		return fmt.Errorf("%s is out of range", s)
	}
	n, err := ParseSize(s)
	if err != nil {
		return err
	}
	return v.Value.Set(strconv.FormatUint(n, 10))
}

func (v unitValue) Type() string { return "bytes" }

// ServerFlag annotates the settings of a server. They read numbers as etcd does, so that a configuration keeps its meaning.
const ServerFlag = "server"

var (
	integerType  = regexp.MustCompile(`^u?int\d*$`)
	leadingZeros = regexp.MustCompile(`^([+-]?)0[0_]*(\d)`)
)

// useDecimalFlags makes a decimalValue of every integer flag of a command.
func useDecimalFlags(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if _, server := f.Annotations[ServerFlag]; !server && integerType.MatchString(f.Value.Type()) {
			f.Value = decimalValue{f.Value}
		}
	})
}

// decimalValue is an integer flag in which a leading zero does not mean octal.
type decimalValue struct{ pflag.Value }

func (v decimalValue) Set(s string) error {
	s = leadingZeros.ReplaceAllString(s, "$1$2")
	if v.Value.Set(s) == nil {
		return nil
	}
	// pflag's error is the same for a malformed number and for one that does not fit.
	switch _, err := strconv.ParseInt(s, 0, 64); {
	case errors.Is(err, strconv.ErrSyntax):
		return errors.New("expected a whole number without separators or a unit, such as 1000")
	case strings.HasPrefix(s, "-") && strings.HasPrefix(v.Type(), "uint"):
		return errors.New("the number must not be negative")
	}
	return errors.New("the number is out of range")
}

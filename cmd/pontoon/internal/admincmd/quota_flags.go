package admincmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/spf13/pflag"
)

// limitFlags are the flags of the commands that set limits.
type limitFlags struct {
	quota.Limits // complete after parse

	bytes string
	flags *pflag.FlagSet
}

func (f *limitFlags) register(fs *pflag.FlagSet) {
	f.flags = fs
	fs.StringVar(&f.bytes, "bytes", "", "maximum size of keys and values, with uncompacted history, such as 10GiB")
	fs.Int64Var(&f.Keys, "keys", 0, "maximum number of keys")
	fs.Int64Var(&f.Writes, "writes", 0, "maximum puts and deletes per second")
	fs.Int64Var(&f.Reads, "reads", 0, "maximum gets and lists per second")
	fs.Int64Var(&f.Watchers, "watchers", 0, "maximum concurrent watchers")
	fs.Int64Var(&f.Connections, "connections", 0, "maximum connections of a user, to all nodes together")
	fs.Int64Var(&f.Leases, "leases", 0, "maximum number of leases of a user")
}

func (f *limitFlags) parse() error {
	if f.bytes == "" || f.bytes == "0" {
		return nil
	}
	size, err := cli.ParseSize(f.bytes)
	if err != nil {
		return cli.Usagef("--bytes: %w", err)
	}
	f.Bytes = int64(size)
	return nil
}

// changed returns the limits whose flags are set, by name.
func (f *limitFlags) changed() map[string]int64 {
	limits := map[string]int64{}
	for name, limit := range f.ByName() {
		if f.flags.Changed(name) {
			limits[name] = *limit
		}
	}
	return limits
}

package servercmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"sigs.k8s.io/yaml"
)

// envPrefixes are tried in this order, so PONTOON_DATA_DIR wins over ETCD_DATA_DIR.
var envPrefixes = [...]string{"PONTOON_", "ETCD_"}

// resolve makes complete options from the command line, the environment and the configuration file. It also
// returns warnings for the user. As in etcd, a configuration file disables flags and environment. Without a
// file, flags win over the environment.
func (o *serverOptions) resolve(environ []string) (_ *serverOptions, warnings []string, err error) {
	env := cli.ReadEnviron(environ)
	path := cmp.Or(o.configFile, configFile(env))
	if path != "" {
		shadowed := o.changed(env)
		imports := o.imports
		o = newServerOptions() // flags must not have any effect
		if imports.offline {
			o.imports = imports // its flags are no settings of a server
		}
		if warnings, err = o.readFile(path); err != nil {
			return nil, nil, err
		}
		if len(shadowed) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s: ignored because --config-file is set", strings.Join(shadowed, ", ")))
		}
	} else if warnings, err = o.readEnv(env); err != nil {
		return nil, nil, err
	}
	warnings = append(warnings, o.tidied()...)
	inert, err := o.checkInert()
	if err != nil {
		return nil, nil, err
	}
	odd := append(o.oddities(), o.applyGates()...)
	if err := o.checkTrimmedDataDir(); err != nil {
		return nil, nil, err
	}
	if o.cfg.DataDir == "" {
		if warnings, err = o.chooseDataDir(warnings); err != nil {
			return nil, nil, err
		}
	}
	if o.auditStdout {
		o.cfg.AuditCopy = os.Stdout
	}
	return o, slices.Concat(warnings, inert, odd), o.finish(path != "")
}

func configFile(env map[string]string) (path string) {
	for _, p := range envPrefixes {
		path = cmp.Or(path, cli.Tidy(env[p+"CONFIG_FILE"]))
	}
	return path
}

// hasSettings reports whether the environment has any setting of a server.
func hasSettings(env map[string]string) bool {
	return configFile(env) != "" || len(newServerOptions().changed(env)) > 0
}

// isSetting is false for flags that are commands, not settings. So ETCD_VERSION, which images set, has no
// effect.
func isSetting(f *pflag.Flag) bool { return f.Name != "config-file" && f.Name != "version" }

// changed lists the settings that the command line and the environment have.
func (o *serverOptions) changed(env map[string]string) (names []string) {
	o.flags.VisitAll(func(f *pflag.Flag) {
		if !isSetting(f) {
			return
		}
		if f.Changed {
			names = append(names, "--"+f.Name)
		}
		for _, prefix := range envPrefixes {
			if key := cli.EnvKey(prefix, f); cli.Tidy(env[key]) != "" {
				names = append(names, key)
			}
		}
	})
	return names
}

func (o *serverOptions) readEnv(env map[string]string) (warnings []string, err error) {
	used := map[string]bool{}
	o.flags.VisitAll(func(f *pflag.Flag) {
		fromFlag := f.Changed
		for _, prefix := range envPrefixes {
			key := cli.EnvKey(prefix, f)
			val := env[key]
			used[key] = isSetting(f) || f.Name == "config-file"
			if cli.Tidy(val) == "" || err != nil || !isSetting(f) {
				continue
			}
			if f.Changed {
				if fromFlag {
					warnings = append(warnings, fmt.Sprintf("%s: ignored because --%s takes precedence", key, f.Name))
				}
				continue
			}
			if serr := o.set(f.Name, val); serr != nil {
				err = fmt.Errorf("%s=%q: %w", key, val, serr)
			}
		}
	})
	for _, name := range cli.ConnFlags { // used by the commands that ask a cluster
		used["PONTOON_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_"))] = true
	}
	var unknown []string
	for key := range env {
		if !used[key] && slices.ContainsFunc(envPrefixes[:], func(p string) bool { return strings.HasPrefix(key, p) }) {
			unknown = append(unknown, key)
		}
	}
	if slices.Sort(unknown); len(unknown) > 0 {
		warnings = append(warnings, strings.Join(unknown, ", ")+": unknown setting; the variable is ignored")
	}
	return warnings, err
}

// set calls pflag's Set, but does not repeat the flag's name in errors.
func (o *serverOptions) set(name, value string) error {
	f := o.flags.Lookup(name)
	if err := f.Value.Set(value); err != nil {
		return err
	}
	f.Changed = true
	return nil
}

// nestedKeys has the sections of etcd's file. For each it returns the flag that a key stands for.
var nestedKeys = map[string]func(key string) string{
	"client-transport-security": func(key string) string {
		if key == "allowed-hostname" {
			return "client-cert-allowed-hostname"
		}
		return key
	},
	"peer-transport-security": func(key string) string {
		switch key {
		case "allowed-hostname", "allowed-cn":
			return "peer-cert-" + key
		}
		return "peer-" + key
	},
	"socket-options": func(key string) string {
		switch key {
		case "reuse-port", "reuseport":
			return "socket-reuse-port"
		case "reuse-address", "reuseaddress":
			return "socket-reuse-address"
		}
		return key
	},
	"discovery-config": func(key string) string { return "discovery-" + key },
}

// readFile reads a configuration file in etcd's YAML format. Its keys are names of flags, except in the
// nested sections. Durations are nanoseconds.
func (o *serverOptions) readFile(path string) (warnings []string, err error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--config-file: %w", err)
	}
	values := map[string]any{}
	if err := yaml.Unmarshal(raw, &values, asNumbers); err != nil {
		return nil, fmt.Errorf("--config-file: %s is not valid YAML: %w", path, err)
	}
	if len(values) == 0 {
		warnings = append(warnings, path+" contains no settings; using the defaults")
	}
	entries, err := flatten(values)
	if err != nil {
		return nil, fmt.Errorf("--config-file: %s: %w", path, err)
	}
	for _, e := range entries {
		f := o.flags.Lookup(e.flag)
		if f == nil || !isSetting(f) {
			warnings = append(warnings, fmt.Sprintf("%s: %s: unknown setting; the key is ignored", path, e.key))
			continue
		}
		text, err := fileValue(f, e.value)
		if err == nil && text != "" {
			err = o.set(e.flag, text)
		}
		if err != nil {
			return nil, fmt.Errorf("--config-file: %s: %s: %w", path, e.key, err)
		}
	}
	return warnings, nil
}

// fileEntry is a setting of the file. It has the key as written there, with its section, and the flag that it
// stands for.
type fileEntry struct {
	key, flag string
	value     any
}

// flatten resolves the sections. As in etcd, the case of keys does not matter. If two keys differ only in
// case, the one in lower case is set last and wins.
func flatten(values map[string]any) (out []fileEntry, err error) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		v, flag := values[key], strings.ToLower(key)
		section, ok := v.(map[string]any)
		rename := nestedKeys[flag]
		switch {
		case rename == nil:
			out = append(out, fileEntry{key, flag, v})
		case ok:
			for _, k := range slices.Sorted(maps.Keys(section)) {
				out = append(out, fileEntry{key + "." + k, rename(strings.ToLower(k)), section[k]})
			}
		case v != nil:
			return nil, fmt.Errorf("%s does not accept nested keys", key)
		}
	}
	return out, nil
}

// asNumbers keeps integers exact, because a float cannot hold all nanoseconds.
func asNumbers(d *json.Decoder) *json.Decoder {
	d.UseNumber()
	return d
}

// fileValue prints a YAML value in the form that the flag takes.
func fileValue(f *pflag.Flag, v any) (string, error) {
	switch v := v.(type) {
	case nil:
		return "", nil
	case string:
		return v, nil
	case bool:
		return strconv.FormatBool(v), nil
	case []any:
		parts := make([]string, len(v))
		for i := range v {
			parts[i] = fmt.Sprint(v[i])
		}
		return strings.Join(parts, ","), nil
	case fmt.Stringer: // json.Number
		if f.Value.Type() == "duration" {
			ns, err := strconv.ParseInt(v.String(), 10, 64)
			if err != nil {
				return "", fmt.Errorf("invalid value %v: expected a number of nanoseconds", v)
			}
			return time.Duration(ns).String(), nil
		}
		return v.String(), nil
	}
	return "", fmt.Errorf("invalid value %v", v)
}

// checkInert returns a warning for each flag that was set and has no effect.
func (o *serverOptions) checkInert() (warnings []string, err error) {
	for _, f := range inertFlags {
		if !o.flags.Changed(f.name) {
			continue
		}
		asked := o.flags.Lookup(f.name).Value.String()
		switch {
		case asked == f.silent: // an empty value asks for nothing
		case f.refuse:
			return nil, fmt.Errorf("--%s: %s", f.name, f.why)
		default:
			warnings = append(warnings, fmt.Sprintf("--%s has no effect: %s", f.name, f.why))
		}
	}
	return warnings, nil
}

// finish computes the values that depend on several settings, and validates the result.
func (o *serverOptions) finish(fromFile bool) (err error) {
	c := &o.cfg
	if !slices.Contains([]string{node.OwnerSocketAuto, node.OwnerSocketAlways, node.OwnerSocketNever}, c.OwnerSocket) {
		return fmt.Errorf("invalid --owner-socket %q: expected auto, always or never", c.OwnerSocket)
	}
	// As in etcd, a command line that sets the listen URLs also has to set the URLs for clients.
	if !fromFile && o.flags.Changed("listen-client-urls") && !o.flags.Changed("advertise-client-urls") {
		c.AdvertiseClientURLs = nil
	}
	if o.cluster != "" {
		if c.InitialCluster, err = node.ParseInitialCluster(o.cluster); err != nil {
			return err
		}
	} else if len(c.Join) == 0 && c.DiscoverySRV == "" {
		c.SetInitialClusterFromSelf()
	}
	if o.imports.offline && !o.flags.Changed("initial-advertise-peer-urls") { // an import does not listen on them
		c.AdvertiseOwnEntry()
	}
	if err := o.finishTLS(); err != nil {
		return err
	}
	if c.AutoCompaction, err = o.compaction.parse(); err != nil {
		return err
	}
	if !o.flags.Changed("memory-limit") {
		c.MemoryLimit = node.DefaultMemoryLimit(1)
	}
	scaleToMachine(c, o.flags.Changed, runtime.GOMAXPROCS(0))
	c.Normalize()
	return c.Validate()
}

// oddities returns warnings about values that are common in guides for etcd, but have an unexpected effect
// here. It also lowers limits to the highest value that a node supports.
func (o *serverOptions) oddities() (warnings []string) {
	c := &o.cfg
	if c.MaxRequestBytes > node.RequestBytesMax {
		warnings = append(warnings, fmt.Sprintf("--max-request-bytes: %d exceeds the maximum; using %d", c.MaxRequestBytes, node.RequestBytesMax))
		c.MaxRequestBytes = node.RequestBytesMax
	}
	for _, t := range []struct {
		flag string
		info *transport.TLSInfo
		urls []url.URL
	}{{"", &c.ClientTLS, c.ListenClientURLs}, {"peer-", &c.PeerTLS, c.ListenPeerURLs}} {
		for _, u := range t.urls {
			if u.Scheme == "http" && (t.info.CertFile != "" || t.info.ClientCertAuth) {
				warnings = append(warnings, fmt.Sprintf("--%scert-file, --%sclient-cert-auth: ignored for %s, which does not use TLS", t.flag, t.flag, u.String()))
			}
		}
	}
	if warning := o.compaction.ignoreDuration(); warning != "" {
		warnings = append(warnings, warning)
	}
	if c.EtcdWALDir != "" {
		warnings = append(warnings, "--wal-dir is only read by a migration from etcd: put --data-dir on the disk that syncs fastest")
	}
	if slices.Contains(c.Origins, "*") {
		warnings = append(warnings, "--cors=*: any web page opened in a browser that can reach this node can read and modify its data")
	}
	return warnings
}

func (o *serverOptions) finishTLS() error {
	suites, err := tlsutil.GetCipherSuites(o.tls.cipherSuites)
	if err != nil {
		return fmt.Errorf("--cipher-suites: %w", err)
	}
	least, err := tlsutil.GetTLSVersion(o.tls.min)
	if err != nil {
		return fmt.Errorf("--tls-min-version: %w; use TLS1.2 or TLS1.3", err)
	}
	most, err := tlsutil.GetTLSVersion(o.tls.max)
	if err != nil {
		return fmt.Errorf("--tls-max-version: %w; use TLS1.2 or TLS1.3", err)
	}
	if most != 0 && least > most {
		return fmt.Errorf("--tls-min-version: %s is higher than --tls-max-version %s; change one of them", o.tls.min, o.tls.max)
	}
	for _, t := range []*transport.TLSInfo{&o.cfg.ClientTLS, &o.cfg.PeerTLS} {
		t.CipherSuites, t.MinVersion, t.MaxVersion = suites, least, most
	}
	return nil
}

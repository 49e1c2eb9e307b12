package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

// namedContext is how to reach one cluster. It has no password.
type namedContext struct {
	Name       string   `json:"name"`
	ClusterID  string   `json:"clusterID"` // hexadecimal
	Endpoints  []string `json:"endpoints"`
	CACert     string   `json:"cacert,omitempty"`
	Cert       string   `json:"cert,omitempty"`
	Key        string   `json:"key,omitempty"`
	SkipVerify bool     `json:"insecureSkipTLSVerify,omitempty"`
	User       string   `json:"user,omitempty"`
}

// contextFile is the content of the user's file of contexts, and the answer of context list.
type contextFile struct {
	Current  string         `json:"current"`
	Contexts []namedContext `json:"contexts"`
}

func contextsPath() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "pontoon", "contexts.json"), err
}

// readContexts finds none for a user without an accessible home directory, as in many containers.
func readContexts() (*contextFile, error) {
	file := &contextFile{Contexts: []namedContext{}}
	path, err := contextsPath()
	if err == nil {
		_, err = os.Stat(path)
	}
	if err != nil {
		return file, nil
	}
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, file)
	}
	if err != nil {
		return nil, fmt.Errorf("failed to read the contexts in %s: %w; repair or delete the file", path, err)
	}
	return file, nil
}

// editContexts replaces the file atomically.
func editContexts(edit func(*contextFile) error) error {
	file, err := readContexts()
	if err != nil {
		return err
	}
	if err := edit(file); err != nil {
		return err
	}
	path, err := contextsPath()
	if err != nil {
		return fmt.Errorf("failed to save the contexts: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	part, err := os.CreateTemp(filepath.Dir(path), "contexts-*.part")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(part.Name()) }()
	if err := errors.Join(WriteJSON(part, file), part.Sync(), part.Close()); err != nil {
		return err
	}
	return os.Rename(part.Name(), path)
}

func (f *contextFile) find(name string) (int, error) {
	i := slices.IndexFunc(f.Contexts, func(c namedContext) bool { return c.Name == name })
	if i < 0 {
		return 0, Usagef("context %q not found; see pontoon context list", name)
	}
	return i, nil
}

// namesEndpoints reports whether endpoints are set. After FromEnv, that includes variables.
func (o *ConnOptions) namesEndpoints() bool {
	return o.Flags.Changed("endpoints") || o.etcdctl.domain != ""
}

// useContext sets the options that neither a flag nor a variable has set. Named endpoints never get a context's settings,
// which may be those of another cluster.
func (o *ConnOptions) useContext() error {
	switch isNamed := o.Flags.Changed("context"); {
	case o.namesEndpoints() && o.contextName != "":
		return Usagef("context %q cannot be combined with endpoints: remove --context or PONTOON_CONTEXT, "+
			"or else --endpoints, PONTOON_ENDPOINTS and ETCDCTL_ENDPOINTS", o.contextName)
	case isNamed && o.contextName == "":
		return Usagef(`invalid --context "": expected a name from pontoon context list`)
	case o.namesEndpoints():
		return nil
	}
	file, err := readContexts()
	if err != nil {
		return err
	}
	if o.contextName = cmp.Or(o.contextName, file.Current); o.contextName == "" {
		return nil
	}
	i, err := file.find(o.contextName)
	if err != nil {
		return err
	}
	c := file.Contexts[i]
	id, err := strconv.ParseUint(c.ClusterID, 16, 64)
	if err != nil {
		return fmt.Errorf("invalid cluster ID %q of context %s: remove the context, and add it again", c.ClusterID, c.Name)
	}
	o.Endpoints, o.cluster = c.Endpoints, Cluster{ID: id, Source: "context " + c.Name}
	for flag, value := range map[string]string{
		"cacert": c.CACert, "cert": c.Cert, "key": c.Key, "user": c.User, "insecure-skip-tls-verify": strconv.FormatBool(c.SkipVerify),
	} {
		if f := o.Flags.Lookup(flag); !f.Changed {
			_ = f.Value.Set(value) // all are valid; unlike Flags.Set, this keeps them out of the commands that are printed
		}
	}
	return nil
}

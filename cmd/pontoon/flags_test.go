package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// leafCommands returns the commands below c that have no subcommands.
func leafCommands(c *cobra.Command) (leaves []*cobra.Command) {
	if !c.HasSubCommands() {
		return []*cobra.Command{c}
	}
	for _, sub := range c.Commands() {
		leaves = append(leaves, leafCommands(sub)...)
	}
	return leaves
}

// TestChangesTakeYes: a command counts as a change to the cluster unless it is listed here.
func TestChangesTakeYes(t *testing.T) {
	noChanges := strings.Fields(`audit check clients console dev du dump events explain heat hot list ls memory nodes plan prefixes
		ranges server show simulate slow status transactions users verify version wait watchers`)
	createFiles := []string{"backup create", "debug bundle", "import", "salvage", "snapshot restore", "snapshot save"}
	createFiles = append(createFiles, "context add", "context remove", "context use")
	for _, c := range leafCommands(newRootCommand()) {
		if slices.Contains(noChanges, c.Name()) {
			continue
		}
		flags := []string{"--yes", "-y"}
		if !slices.Contains(createFiles, strings.TrimPrefix(c.CommandPath(), "pontoon ")) {
			flags = append(flags, "--dry-run")
		}
		if err := c.ParseFlags(flags); err != nil {
			t.Errorf("%s: %v", c.CommandPath(), err)
		}
	}
}

// TestNumericFlags: every size takes Kubernetes' units, and every count is decimal.
func TestNumericFlags(t *testing.T) {
	saysWhatIsValid := regexp.MustCompile(`expected|must be .* integer`)
	for _, c := range leafCommands(newRootCommand()) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			text, want, integer := "010", "10", strings.Contains(f.Value.Type(), "int")
			switch _, server := f.Annotations[cli.ServerFlag]; {
			case f.Value.Type() == "bytes", integer && strings.HasSuffix(f.Name, "bytes"):
				text, want = "2Mi", "2097152"
			case !integer:
				return
			case server:
				want = "8" // as in etcd
			}
			if err := f.Value.Set(text); err != nil || f.Value.String() != want {
				t.Errorf("%s --%s=%s: got %s, %v; want %s", c.CommandPath(), f.Name, text, f.Value, err, want)
			}
			if err := f.Value.Set("1,000"); err == nil || !saysWhatIsValid.MatchString(err.Error()) {
				t.Errorf("%s --%s=1,000: %v", c.CommandPath(), f.Name, err)
			}
		})
	}
}

// TestOutputFileFlags: commands that write a file take both names for its path, but no format and no dash.
func TestOutputFileFlags(t *testing.T) {
	for _, path := range []string{"backup restore", "salvage", "debug bundle", "keys dump"} {
		for arg, want := range map[string]string{
			"--out=json": "json", "--output=a.db": "a.db", "--output=/a": "/a", "--output=json": "", "--output=jsonl": "", "--out=-": "",
		} {
			c, _, _ := newRootCommand().Find(strings.Fields(path))
			err := c.ParseFlags([]string{arg})
			if got := c.Flags().Lookup("out").Value.String(); got != want {
				t.Errorf("%s %s names the file %q, want %q; error: %v", path, arg, got, want, err)
			}
		}
	}
}

func TestLimitIsAlsoN(t *testing.T) {
	for _, c := range leafCommands(newRootCommand()) {
		if limit := c.Flags().Lookup("limit"); limit != nil && limit.Shorthand != "n" {
			t.Errorf("%s: --limit lacks the shorthand -n", c.CommandPath())
		}
	}
}

func TestKeysAreNotCompletedWithFiles(t *testing.T) {
	for line, files := range map[string]bool{
		"keys ls": false, "keys du": false, "keys dump": false, "keys rm": false, "keys undo": false, "keys load": false,
		"audit --prefix": false, "top prefixes --prefix": false, "snapshot save --namespace": false, "adopt start a --as": false,
		"keys load /a/": true, "backup restore": true, "keys dump /a/ --out": true,
	} {
		var out strings.Builder
		run(slices.Concat([]string{cobra.ShellCompRequestCmd}, strings.Fields(line), []string{""}), strings.NewReader(""), &out, &out)
		if offered := strings.Contains(out.String(), "ShellCompDirectiveDefault"); offered != files {
			t.Errorf("%s: files are offered: %v; want %v", line, offered, files)
		}
	}
}

// TestResultsAreAvailableAsJSON: a command has a result unless it is listed here.
func TestResultsAreAvailableAsJSON(t *testing.T) {
	noResult := []string{
		"server", "dev", "console", // run until they are stopped
		"keys dump",                                    // prints the keys themselves
		"context add", "context use", "context remove", // only store their arguments
	}
	for _, c := range leafCommands(newRootCommand()) {
		path := strings.TrimPrefix(c.CommandPath(), "pontoon ")
		if slices.Contains(noResult, path) {
			continue
		}
		if f := c.Flags().ShorthandLookup("o"); f == nil || !strings.Contains(f.Usage, "json") {
			t.Errorf("%s lacks -o json: see cli.ViewOptions and cli.Result", path)
		}
	}
}

package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/spf13/cobra"
)

func TestFewTopLevelCommands(t *testing.T) {
	visible := slices.DeleteFunc(slices.Clone(newRootCommand().Commands()), func(c *cobra.Command) bool { return c.Hidden })
	if len(visible) > 20 {
		t.Errorf("the help lists %d commands besides help and completion, expected at most 20", len(visible))
	}
}

func hiddenCommands(c *cobra.Command) (hidden []*cobra.Command) {
	for _, sub := range c.Commands() {
		if sub.Hidden {
			hidden = append(hidden, sub)
		}
		hidden = append(hidden, hiddenCommands(sub)...)
	}
	return hidden
}

// TestFormerNames: a command is hidden only if a visible one has all of its subcommands and flags.
func TestFormerNames(t *testing.T) {
	root := newRootCommand()
	for _, former := range hiddenCommands(root) {
		for _, c := range leafCommands(former) {
			path := cli.CurrentName(former) + strings.TrimPrefix(c.CommandPath(), former.CommandPath())
			current, rest, err := root.Find(strings.Fields(path))
			if err != nil || len(rest) > 0 || current.Hidden || current.Short != c.Short ||
				!slices.Equal(cmdtest.Flags(current.Flags()), cmdtest.Flags(c.Flags())) {
				t.Errorf("%s is hidden, but %q does not replace it", c.CommandPath(), path)
			}
		}
	}
}

// TestOnlyCurrentNamesAreUsed: messages, help texts and the manual do not send users to a command that the help omits.
func TestOnlyCurrentNamesAreUsed(t *testing.T) {
	var paths []string
	for _, c := range hiddenCommands(newRootCommand()) {
		paths = append(paths, c.CommandPath())
	}
	former := regexp.MustCompile(`.*\b(` + strings.Join(paths, "|") + `)\b.*`)
	exempt := regexp.MustCompile(`/(\.git|node_modules|testdata|e2e|CHANGELOG\.md|reference/cli\.md|heat/encode\.go)$|_test\.go$`)
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		switch skip := exempt.MatchString(filepath.ToSlash(path)); {
		case err != nil:
			return err
		case skip && d.IsDir():
			return fs.SkipDir
		case skip || !slices.Contains([]string{".go", ".md", ".tsx", ".yaml"}, filepath.Ext(path)):
			return nil
		}
		text, err := os.ReadFile(path)
		for line := range strings.Lines(string(text)) {
			if strings.Contains(line, "pontoon ") && former.MatchString(line) {
				t.Errorf("%s uses a former name: %s", path, strings.TrimSpace(line))
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestSuggestions(t *testing.T) {
	for typed, want := range map[string]string{
		"status": "cluster status", "--endpoints=a status": "cluster status", "endpoint health": "cluster status",
		"member list": "node list", "member remove 1": "node decommission", "rebalance": "balance",
		"get nodes": "node list or pontoon node show", "describe node n1": "node show", "delete node n1": "node decommission",
		"drain n1": "node drain", "drain node n1": "node drain", "split": "range split", "nodes": "node",
		"restore": "backup restore or pontoon snapshot restore", "rnage list": "range", "haet": "top prefixes",
		"node add": "server --join", "node remove n1 --yes": "node decommission", "node cordon n1": "node drain",
		"node ls": "node list", "range ls": "range list", "range lst": "range list", "range describe 3": "range show",
		"range transfer 3": "range transfer-leader", "balance status": "balance plan", "job rm 1": "job cancel",
		"tenant export blue": "snapshot save --tenant", "tenant rm blue": "tenant delete", "top range": "top ranges",
		"tenant namespace ls": "tenant namespace list", "cluster bundle": "debug bundle", "top pods": "top clients",
		"node remove --help": "node decommission", "help node remove": "node decommission", "help status": "cluster status",
		"top keys -h": "top prefixes", "status --help": "cluster status",
	} {
		var out strings.Builder
		code := run(strings.Fields(typed), strings.NewReader(""), &out, &out)
		if got := out.String(); code != 2 || !strings.HasPrefix(got, "pontoon: unknown command ") ||
			!strings.HasSuffix(got, "; did you mean pontoon "+want+"?\n") {
			t.Errorf("pontoon %s: code %d, expected 2 and a suggestion of %q: %s", typed, code, want, got)
		}
	}
	for typed, want := range map[string]string{
		"put a b": "; etcdctl put works with this cluster\n", "get key": "; etcdctl get works with this cluster\n",
		"nonsense": "; see pontoon --help\n", "node nonsense": `"node nonsense"; see pontoon node --help` + "\n",
	} {
		var out strings.Builder
		if run(strings.Fields(typed), strings.NewReader(""), &out, &out); !strings.HasSuffix(out.String(), want) {
			t.Errorf("pontoon %s: expected %q: %s", typed, want, out.String())
		}
	}
}

package api

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
)

const additionsFile = "testdata/additions.txt"

var update = flag.Bool("api.update", false, "rewrite the names in "+additionsFile+", and leave their reasons to be filled in")

// checkClosed fails for each exported name that is new since the latest release, unless additionsFile allows it.
func checkClosed(t *testing.T, changes []apidiff.Change) {
	t.Helper()
	list, err := os.ReadFile(additionsFile)
	if err != nil {
		t.Fatal(err)
	}
	if *update {
		if err := os.WriteFile(additionsFile, []byte(updatedList(changes, string(list))), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	for _, problem := range closedProblems(changes, string(list)) {
		t.Errorf("%s: %s", additionsFile, problem)
	}
}

// parseLine returns no name for a comment or an empty line.
func parseLine(line string) (name, reason string) {
	if line = strings.TrimSpace(line); !strings.HasPrefix(line, "#") {
		name, reason, _ = strings.Cut(line, " ")
	}
	return name, reason
}

// matchList returns the lines of the list that still apply, the listed names that are not new, and the new names that
// are not listed.
func matchList(changes []apidiff.Change, list string) (kept, stale, unlisted []string) {
	for _, c := range changes {
		if name, ok := strings.CutSuffix(c.Message, ": added"); ok {
			unlisted = append(unlisted, strings.Replace(name, "package "+module, ".", 1))
		}
	}
	slices.Sort(unlisted)
	for line := range strings.Lines(list) {
		name, _ := parseLine(line)
		before := len(unlisted)
		pkg, open := strings.CutSuffix(name, ".*")
		unlisted = slices.DeleteFunc(unlisted, func(a string) bool { return a == name || open && strings.HasPrefix(a, pkg+".") })
		if name != "" && !open && len(unlisted) == before {
			stale = append(stale, name)
		} else {
			kept = append(kept, strings.TrimSuffix(line, "\n"))
		}
	}
	return kept, stale, slices.Compact(unlisted)
}

func updatedList(changes []apidiff.Change, list string) string {
	kept, _, unlisted := matchList(changes, list)
	return strings.Join(append(kept, unlisted...), "\n") + "\n"
}

func closedProblems(changes []apidiff.Change, list string) (problems []string) {
	kept, stale, unlisted := matchList(changes, list)
	for _, line := range kept {
		if name, reason := parseLine(line); name != "" && reason == "" {
			problems = append(problems, name+" has no reason: add one to its line, or move it to an internal package")
		}
	}
	for _, name := range stale {
		problems = append(problems, name+" is not new: run make generate")
	}
	for _, name := range unlisted {
		problems = append(problems, name+" is new: move it to an internal package, or run make generate and add a reason")
	}
	return problems
}

// TestUpdatedList: an update keeps comments and reasons, and does not make a name without a reason pass.
func TestUpdatedList(t *testing.T) {
	var changes []apidiff.Change
	for _, name := range []string{"./watch.Hub.Size", "./txn.Limit", "./client.Dial", "./auth.Role"} {
		changes = append(changes, apidiff.Change{Message: name + ": added"})
	}
	const kept = "# names\n\n./client.*  for users\n./txn.Limit  the router needs it\n"
	got := updatedList(changes, kept+"./watch.Hub.Sise  misspelled")
	if want := kept + "./auth.Role\n./watch.Hub.Size\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if again := updatedList(changes, got); again != got {
		t.Errorf("a second update gives %q", again)
	}
	if problems := strings.Join(closedProblems(changes, got), "\n"); strings.Count(problems, "has no reason") != 2 {
		t.Errorf("got %q, want two names without a reason", problems)
	}
}

func TestClosedProblems(t *testing.T) {
	for _, c := range []struct{ change, list, want string }{
		{"./watch.Hub.Size: added", "# nothing\n", "./watch.Hub.Size is new"},
		{"./watch.Hub.Size: added", "./watch.Hub.Size  status needs it\n", ""},
		{"./watch.Hub.Size: added", "./watch.Hub.Size \n", "has no reason"},
		{"./watch.Hub.Size: removed", "./watch.Hub.Size  status needs it\n", "is not new"},
		{"./client.Dial: added", "./client.*  for users\n", ""},
		{"./client/pool.Dial: added", "./client.*  for users\n", "./client/pool.Dial is new"},
		{"package " + module + "/cache: added", "./client.*  for users\n", "./cache is new"},
	} {
		got := strings.Join(closedProblems([]apidiff.Change{{Message: c.change}}, c.list), "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%q with the list %q: got %q, want %q", c.change, c.list, got, c.want)
		}
	}
}

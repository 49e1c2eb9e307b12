package api

import (
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
)

const additionsFile = "testdata/additions.txt"

// checkClosed fails for each exported name that is new since the latest release, unless additionsFile allows it.
func checkClosed(t *testing.T, changes []apidiff.Change) {
	t.Helper()
	list, err := os.ReadFile(additionsFile)
	if err != nil {
		t.Fatal(err)
	}
	for _, problem := range closedProblems(changes, string(list)) {
		t.Errorf("%s: %s", additionsFile, problem)
	}
}

func closedProblems(changes []apidiff.Change, list string) (problems []string) {
	var added []string
	for _, c := range changes {
		if name, ok := strings.CutSuffix(c.Message, ": added"); ok {
			added = append(added, strings.Replace(name, "package "+module, ".", 1))
		}
	}
	for line := range strings.Lines(list) {
		name, reason, _ := strings.Cut(strings.TrimSpace(line), " ")
		if name == "" || name[0] == '#' {
			continue
		}
		before := len(added)
		pkg, open := strings.CutSuffix(name, ".*")
		added = slices.DeleteFunc(added, func(a string) bool { return a == name || open && strings.HasPrefix(a, pkg+".") })
		switch {
		case reason == "":
			problems = append(problems, name+" has no reason")
		case !open && len(added) == before:
			problems = append(problems, name+" is not new: delete its line")
		}
	}
	for _, name := range added {
		problems = append(problems, name+" is new: move it to an internal package, or list it with a reason")
	}
	return problems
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

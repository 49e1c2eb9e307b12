package term

import (
	"io"
	"strings"
	"testing"
)

func TestFold(t *testing.T) {
	for _, tc := range []struct{ line, want string }{
		{"it fits", "it fits"},
		{"a sentence that is longer than the terminal", "a sentence that is longer than|the terminal"},
		{"NAME  text that is longer than the terminal", "NAME  text that is longer than|      the terminal"},
		{"  list of things that are longer than it", "  list of things that are longer|  than it"},
		{"a-word-that-is-longer-than-the-terminal more", "a-word-that-is-longer-than-the-terminal|more"},
		{"trailing spaces are no reason                   ", "trailing spaces are no reason"},
	} {
		if got := strings.Join(fold(tc.line, 32), "|"); got != tc.want {
			t.Errorf("got  %s\nwant %s", got, tc.want)
		}
	}
}

// TestTwoKeys: of two long cells, both lose something.
func TestTwoKeys(t *testing.T) {
	var b strings.Builder
	tab := NewTable(&Terminal{&b, func() int { return 48 }}, false, []string{"FROM", "TO", "SIZE"})
	tab.Row("/registry/pods/default/a", "/registry/pods/default/b", 1)
	if err := tab.End(); err != nil {
		t.Fatal(err)
	}
	const want = "FROM                  TO                    SIZE\n" +
		"/registry/pod…ault/a  /registry/pod…ault/b  1\n"
	if b.String() != want {
		t.Errorf("got\n%swant\n%s", b.String(), want)
	}
}

// TestNarrowTable: a table loses what says least, and no column is without its heading.
func TestNarrowTable(t *testing.T) {
	printed := func(w io.Writer) string {
		tab := NewTable(w, false, []string{"KEY", "EMPTY", "SPARE", "SIZE", "WHY"})
		tab.Spare = []string{"SPARE"}
		tab.Row("/registry/pods/kube-system/coredns", "-", "spare", 17, "it is larger than others")
		if err := tab.End(); err != nil {
			t.Fatal(err)
		}
		return w.(*Terminal).Writer.(*strings.Builder).String()
	}
	for width, want := range map[int]string{
		0: "KEY                                 EMPTY  SPARE  SIZE  WHY\n" +
			"/registry/pods/kube-system/coredns  -      spare  17    it is larger than others\n",
		78: "KEY                                 SPARE  SIZE  WHY\n" +
			"/registry/pods/kube-system/coredns  spare  17    it is larger than others\n",
		50: "KEY                         SIZE  WHY\n" +
			"/registry/pods/ku…/coredns  17    it is larger\n" +
			"                                  than others\n",
	} {
		if got := printed(&Terminal{new(strings.Builder), func() int { return width }}); got != want {
			t.Errorf("%d columns:\n%swant\n%s", width, got, want)
		}
	}
}

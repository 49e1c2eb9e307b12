package term

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

const hostile = "a\x1b[31m\r\a\x7f\u009b\u202eé"

func TestOutputIsEscaped(t *testing.T) {
	var b strings.Builder
	fmt.Fprintf(OnTerminal(&b), "%s\x9b\tnext\n", hostile)
	if want := `a\x1b[31m\r\a\u007f\u009b\u202eé\x9b` + "\tnext\n"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}

// TestCellsAreEscaped: a cell cannot forge a row or a column, and is measured as it is shown.
func TestCellsAreEscaped(t *testing.T) {
	var b strings.Builder
	tab := NewTable(OnTerminal(&b), false, []string{"NAME", "STATE"})
	tab.Row("a\tup\nb\x1b", "down")
	if err := tab.End(); err != nil {
		t.Fatal(err)
	}
	if want := "NAME          STATE\n" + `a\tup\nb\x1b  down` + "\n"; b.String() != want {
		t.Errorf("got\n%swant\n%s", b.String(), want)
	}
}

func TestEscapedJSONMeansTheSame(t *testing.T) {
	var b strings.Builder
	if err := json.NewEncoder(Unbroken(&b)).Encode(hostile); err != nil {
		t.Fatal(err)
	}
	var got string
	if err := json.Unmarshal([]byte(b.String()), &got); err != nil || got != hostile {
		t.Errorf("%s decodes to %q, %v", b.String(), got, err)
	}
}

package linediff

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
)

// site is a web site whose pages may use both clusters. Their defaults differ; see package httpdiff.
const site = "http://tool.example:80"

// TestLines runs lines.txt on both clusters. What differs has to be in differences.txt. With etcd's previous release,
// previous.txt must also list where Pontoon follows the current release and not that one.
func TestLines(t *testing.T) {
	for _, program := range []string{"bash", "curl", "awk"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	bins := checkout.BinDir(t.TempDir())
	cmd := exec.Command("go", "build", "-o", bins+"/",
		"go.etcd.io/etcd/server/v3", "go.etcd.io/etcd/etcdctl/v3", "go.etcd.io/etcd/etcdutl/v3")
	cmd.Dir = "../tools"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building etcd: %v\n%s", err, out)
	}
	pontoon, err := proc.Build(bins)
	if err != nil {
		t.Fatal(err)
	}
	sides := []*side{
		startSide(t, filepath.Join(bins, "server"), bins, "--bcrypt-cost=4", "--cors="+site),
		startSide(t, pontoon, bins, "--bcrypt-cost=4", "--cors="+site, "--initial-splits=g,p"),
	}
	if embedded.PreviousBinary() != "" {
		sides = append(sides, startSide(t, embedded.PreviousBinary(), bins, "--bcrypt-cost=4", "--cors="+site))
	}
	lines := readLines(t)
	got := make([][]string, len(sides))
	var both sync.WaitGroup
	for i, s := range sides {
		both.Go(func() {
			for _, line := range lines {
				got[i] = append(got[i], s.run(t, line))
			}
		})
	}
	both.Wait()
	var fromCurrent, fromPrevious []difference
	for i, line := range lines {
		current, ours := got[0][i], got[1][i]
		if ours != current {
			fromCurrent = append(fromCurrent, difference{line: line, text: compare(current, ours)})
		} else if len(got) > 2 && ours != got[2][i] {
			fromPrevious = append(fromPrevious, difference{line: line, text: compare(got[2][i], ours)})
		}
	}
	checkDifferences(t, "differences.txt", fromCurrent)
	if len(got) > 2 {
		checkDifferences(t, "previous.txt", fromPrevious)
	}
}

// readLines returns the command lines of the script. A line may be there twice, with another outcome.
func readLines(t *testing.T) (lines []string) {
	t.Helper()
	for line := range strings.Lines(golden.Read(t, "lines.txt")) {
		if line = strings.TrimSuffix(line, "\n"); line != "" && !strings.HasPrefix(line, "#") {
			lines = append(lines, line)
		}
	}
	return lines
}

// compare returns the lines in which two outputs differ, those of etcd with "- " and those of Pontoon with
// "+ ".
func compare(etcd, pontoon string) string {
	a, b := strings.SplitAfter(etcd, "\n"), strings.SplitAfter(pontoon, "\n")
	// common[i][j] is the number of lines that a[i:] and b[j:] have in common, in the same order.
	common := make([][]int, len(a)+1)
	for i := range common {
		common[i] = make([]int, len(b)+1)
	}
	for i := len(a) - 1; i >= 0; i-- {
		for j := len(b) - 1; j >= 0; j-- {
			if common[i][j] = max(common[i+1][j], common[i][j+1]); a[i] == b[j] {
				common[i][j] = common[i+1][j+1] + 1
			}
		}
	}
	var out strings.Builder
	for i, j := 0, 0; i < len(a) || j < len(b); {
		switch {
		case i < len(a) && j < len(b) && a[i] == b[j]:
			i, j = i+1, j+1
		case j == len(b) || i < len(a) && common[i+1][j] >= common[i][j+1]:
			out.WriteString("- " + a[i])
			i++
		default:
			out.WriteString("+ " + b[j])
			j++
		}
	}
	return out.String()
}

// difference is a line that behaves differently on the two clusters.
type difference struct {
	line string
	text string // as compare returns it
	row  string // the first cell of its row in docs/develop/differences-from-etcd.md
}

const (
	linePrefix = "$ "
	rowPrefix  = "see: "
	unknown    = "?" // in place of a row that is not written yet
)

// checkDifferences compares the differences with those in a golden file. An update keeps the rows.
func checkDifferences(t *testing.T, file string, found []difference) {
	t.Helper()
	known := map[string][]difference{} // by line; a line may be there twice
	for block := range strings.SplitSeq("\n"+golden.Read(t, file), "\n"+linePrefix) {
		line, rest, _ := strings.Cut(block, "\n")
		if row, text, ok := strings.Cut(rest, "\n"); ok {
			text = strings.TrimRight(text, "\n") + "\n"
			known[line] = append(known[line], difference{line, text, strings.TrimPrefix(row, rowPrefix)})
		}
	}
	table, err := os.ReadFile("../../../docs/develop/differences-from-etcd.md")
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	for _, d := range found {
		d.row = unknown
		if old := known[d.line]; len(old) > 0 {
			d.row = old[0].row
			if old[0].text != d.text {
				t.Logf("differs in another way: %s\nwas:\n%s\nis:\n%s", d.line, old[0].text, d.text)
			}
			known[d.line] = slices.Delete(old, 0, 1)
		} else {
			t.Logf("differs: %s\n%s", d.line, d.text)
		}
		if !strings.Contains(string(table), "\n| "+d.row+" |") {
			t.Errorf("%s: docs/develop/differences-from-etcd.md has no row %q", d.line, d.row)
		}
		fmt.Fprintf(&b, "%s%s\n%s%s\n%s\n", linePrefix, d.line, rowPrefix, d.row, d.text)
	}
	for line, gone := range known {
		for range gone {
			t.Logf("does not differ any more: %s", line)
		}
	}
	golden.Check(t, file, b.String())
}

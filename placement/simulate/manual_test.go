package simulate

import (
	"os"
	"regexp"
	"testing"
)

// TestManualExamples: the scenarios in the manual are valid.
func TestManualExamples(t *testing.T) {
	page, err := os.ReadFile("../../docs/operate/simulating-a-cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	examples := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllSubmatch(page, -1)
	if len(examples) == 0 {
		t.Fatal("the page has no examples")
	}
	for _, example := range examples {
		parse(t, string(example[1]))
	}
}

package problem

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
)

func TestProblemsReference(t *testing.T) {
	var page golden.Page
	page.Printf("# Problem kinds")
	page.Printf("Each finding of [`pontoon cluster status`](../operate/cluster-health.md) has a kind that is stable across releases. " +
		"Status chooses the remedy that fits, and fills in the words in capitals. " +
		"A user with the role `pontoon:operator` can follow each step, unless the remedy says that it requires the root role.")
	// The links in the table are relative to docs/operate.
	links := strings.NewReplacer("](../", "](../", "](", "](../operate/")
	for _, section := range []struct {
		title      string
		severities []Severity
	}{
		{"Problems that affect clients", []Severity{Severe}},
		{"Other problems", []Severity{Fault}},
		{"Warnings and advice", []Severity{Warning, Advice}},
	} {
		page.Printf("## %s", section.title)
		page.Table("Kind", "Meaning", "Remedies")
		for _, k := range table {
			if k.Meaning != "" && slices.Contains(section.severities, k.Severity) {
				page.Row(golden.Code(k.Name), links.Replace(k.Meaning), remediesOf(k.Name))
			}
		}
	}
	page.Check(t, "problems.md")
}

// remediesOf returns the remedies of a kind's variants as sentences.
func remediesOf(name string) string {
	var remedies []string
	for _, k := range table {
		switch {
		case k.Name != name:
		case k.Remedy == "":
			remedies = append(remedies, "The cluster repairs it.")
		case strings.HasPrefix(k.Remedy, "pontoon "):
			remedies = append(remedies, k.Remedy+".")
		default:
			remedies = append(remedies, strings.ToUpper(k.Remedy[:1])+k.Remedy[1:]+".")
		}
	}
	return strings.Join(remedies, "<br>")
}

func TestKindsAreDeclaredOnce(t *testing.T) {
	valid := regexp.MustCompile(`^[a-z]+(-[a-z]+)+$`)
	for i, k := range table {
		if first := Rank(k.Name) == i; first != (k.Meaning != "") || !valid.MatchString(k.Name) {
			t.Errorf("invalid kind %q: expected a name like node-full, one declaration with a meaning, and variants for further remedies", k.Name)
		}
	}
}

func TestValuesStayText(t *testing.T) {
	got := LinkBroken.On(7, "100%", "NODE", "PEER", "PEER", "%s")
	if !strings.HasSuffix(got.Remedy, "of PEER and %s") || got.Text != "100%" || got.Node != 7 || !got.Severe {
		t.Errorf("got %v", got)
	}
}

package compat

import (
	"encoding/json"
	"slices"
)

// checkStepRecord checks that the record of rebalancing steps still has the merges that the release has made.
func (c *cluster) checkStepRecord() {
	want := c.parseMerges(c.read("plan.json"))
	if len(want) == 0 {
		c.t.Fatal("plan.json has no merge")
	}
	got := c.parseMerges(c.run(c.bin, "balance", "plan", "--since", "876000h", "-o", "json"))
	for _, merge := range want {
		if !slices.Contains(got, merge) {
			c.t.Errorf("the record of steps lacks %q: %q", merge, got)
		}
	}
}

func (c *cluster) parseMerges(text []byte) (merges []string) {
	var plan struct {
		History struct {
			Changes []struct{ Kind, Text string }
		}
	}
	must(c.t, json.Unmarshal(text, &plan))
	for _, change := range plan.History.Changes {
		if change.Kind == "merge" {
			merges = append(merges, change.Text)
		}
	}
	return merges
}

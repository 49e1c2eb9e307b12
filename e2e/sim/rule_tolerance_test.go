package sim

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

var (
	allKeysLine = regexp.MustCompile(`^All keys have \d+ replicas? now, (\d+) afterwards\.$`)
	ruleHeading = regexp.MustCompile(`^For (.*) \(\d+ replicas? now, (\d+) afterwards\):$`)
)

// rulePromisesIn reads what a preview says about the keys of each rule.
func (w *world) rulePromisesIn(lines []string) (promised []*pontoonpb.RuleTolerance) {
	for i, line := range lines {
		if all := allKeysLine.FindStringSubmatch(line); all != nil {
			replicas, _ := strconv.Atoi(all[1])
			return []*pontoonpb.RuleTolerance{{Replicas: uint32(replicas), Tolerance: w.promiseIn(lines[:i])}}
		}
		heading := ruleHeading.FindStringSubmatch(line)
		if heading == nil {
			continue
		}
		var body []string
		for j := i + 1; j < len(lines) && strings.HasPrefix(lines[j], " "); j++ {
			body = append(body, strings.TrimSpace(lines[j]))
		}
		replicas, _ := strconv.Atoi(heading[2])
		for name := range strings.SplitSeq(strings.Replace(heading[1], " and ", ", ", 1), ", ") {
			prefix, _ := strconv.Unquote(name) // empty for the other keys
			promised = append(promised, &pontoonpb.RuleTolerance{Prefix: prefix, Replicas: uint32(replicas), Tolerance: w.promiseIn(body)})
		}
	}
	return promised
}

// keepsRulePromises reports whether each key of the workload has the replicas and the tolerance that were
// promised for its longest prefix.
func (w *world) keepsRulePromises(promised []*pontoonpb.RuleTolerance) bool {
	all := w.directory()
	for _, p := range promised {
		ranges := slices.DeleteFunc(slices.Clone(all), func(d *ids.Descriptor) bool {
			for k := range Keys {
				longer := func(q *pontoonpb.RuleTolerance) bool {
					return len(q.Prefix) > len(p.Prefix) && strings.HasPrefix(Key(k), q.Prefix)
				}
				if d.Span.Contains(ids.UserKey([]byte(Key(k)))) && strings.HasPrefix(Key(k), p.Prefix) && !slices.ContainsFunc(promised, longer) {
					return false
				}
			}
			return d.ID != ids.PlacementRange
		})
		kept := int(p.Tolerance.Nodes) <= w.nodesTolerated(ranges)
		for _, d := range ranges {
			kept = kept && (d.ID == ids.PlacementRange || len(w.voters(d)) >= int(p.Replicas))
		}
		for _, d := range p.Tolerance.Domains {
			for _, value := range d.Tolerated {
				kept = kept && w.survives(ranges, w.liveWith(d.Label, value))
			}
		}
		if !kept {
			return false
		}
	}
	return true
}

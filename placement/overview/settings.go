package overview

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// CorruptPrefix begins the names of the settings that are alarms for replicas that differ. The rest of
// the name is the id of the range. The value has the nodes with odd replicas, as hexadecimal numbers with
// commas; "0" if they are unknown, and nothing if there is no alarm.
const CorruptPrefix = "corrupt/"

// corruptRange is a range whose replicas differ.
type corruptRange struct {
	rangeID uint64
	odd     []ids.NodeID
}

// corruptReplicas returns the ranges with an alarm, by id.
func (s *State) corruptReplicas() (out []corruptRange) {
	for name, value := range s.Settings {
		text, ok := strings.CutPrefix(name, CorruptPrefix)
		id, err := strconv.ParseUint(text, 10, 64)
		if !ok || err != nil || len(value) == 0 {
			continue
		}
		c := corruptRange{rangeID: id}
		for hex := range strings.SplitSeq(string(value), ",") {
			if n, err := strconv.ParseUint(hex, 16, 64); err == nil && n != 0 {
				c.odd = append(c.odd, ids.NodeID(n))
			}
		}
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b corruptRange) int { return cmp.Compare(a.rangeID, b.rangeID) })
	return out[:min(len(out), rangesNamed)]
}

// oddOnes says which replicas are odd.
func (s *State) oddOnes(c corruptRange) string {
	if len(c.odd) == 0 {
		return ", and no majority shows which are correct"
	}
	names := make([]string, len(c.odd))
	for i, n := range c.odd {
		names[i] = s.name(n)
	}
	return " on " + listed(names)
}

// paused returns the schedulers that an operator has paused, in their order.
func (s *State) paused() (out []*pontoonpb.Paused) {
	by := map[string]setting.PausedBy{}
	_ = json.Unmarshal(s.Settings[setting.Paused], &by)
	for _, name := range balancer.Schedulers() {
		if !s.Cluster.Settings.Paused[name] {
			continue
		}
		p := &pontoonpb.Paused{
			Scheduler: name,
			By:        by[name].User,
			SinceUnix: by[name].Unix,
			Text:      name + " is paused",
		}
		if p.By != "" {
			p.Text += " by " + p.By
		}
		if p.SinceUnix != 0 {
			p.Text += fmt.Sprintf(" since %s", time.Unix(p.SinceUnix, 0).UTC().Format("2006-01-02 15:04 UTC"))
		}
		out = append(out, p)
	}
	return out
}

package rule

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/dustin/go-humanize/english"
)

// Group is the prefixes that share a description.
type Group struct {
	Keys string // such as `"/a/", "/b/" and 7 more prefixes`
	Text string
}

// otherKeys names the empty prefix.
const otherKeys = "all other keys"

// Groups combines the prefixes of all rules by their descriptions, so that a report stays short with many tenants.
// It names up to limit prefixes per group, and skips empty descriptions.
func Groups(prefixes []string, limit int, describe func(i int) string) (groups []Group) {
	names := map[string][]string{}
	for i, prefix := range prefixes {
		name, text := strconv.Quote(prefix), describe(i)
		switch {
		case text == "":
			continue
		case prefix == "":
			name = otherKeys
		}
		if names[text] == nil {
			groups = append(groups, Group{Text: text})
		}
		names[text] = append(names[text], name)
	}
	for i, g := range groups {
		list := names[g.Text]
		if len(list) == len(prefixes) && list[0] == otherKeys {
			list = []string{"all keys"}
		}
		if more := len(list) - limit; more > 1 {
			list = append(list[:limit], fmt.Sprintf("%d more prefixes", more))
		}
		if list[0] == otherKeys { // it reads better last
			list = slices.Concat(list[1:], list[:1])
		}
		groups[i].Keys = english.WordSeries(list, "and")
	}
	return groups
}

package rule

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Group is the prefixes that share a description.
type Group struct {
	Keys string // such as `"/a/", "/b/", 7 more prefixes`
	Text string
}

// Groups combines the prefixes of all rules by their descriptions, so that a report stays short with many tenants.
// It names up to limit prefixes per group, and skips empty descriptions.
func Groups(prefixes []string, limit int, describe func(i int) string) (groups []Group) {
	names := map[string][]string{}
	for i, prefix := range prefixes {
		name, text := strconv.Quote(prefix), describe(i)
		switch {
		case text == "":
			continue
		case prefix == "" && len(prefixes) == 1:
			name = "all keys"
		case prefix == "":
			name = "other keys"
		}
		if names[text] == nil {
			groups = append(groups, Group{Text: text})
		}
		names[text] = append(names[text], name)
	}
	for i, g := range groups {
		list := names[g.Text]
		if more := len(list) - limit; more > 1 {
			list = append(list[:limit], fmt.Sprintf("%d more prefixes", more))
		}
		if list[0] == "other keys" { // it reads better last
			list = slices.Concat(list[1:], list[:1])
		}
		groups[i].Keys = strings.Join(list, ", ")
	}
	return groups
}

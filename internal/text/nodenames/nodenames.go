// Package nodenames puts the names of nodes into messages. The layers below the API know nodes only by their IDs, and
// write them as "node 1f3a".
package nodenames

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// mention matches a node's ID. It also matches quoted text, which is a user's and must stay as it is.
var mention = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\b[Nn]ode ([0-9a-f]+)\b`)

// Replace returns a text with the names of nodes instead of their IDs. An ID stays if nameOf returns "" for it.
func Replace(text string, nameOf func(ids.NodeID) string) string {
	var out strings.Builder
	copied := 0
	for _, match := range mention.FindAllStringSubmatchIndex(text, -1) {
		start, end := match[2], match[3]
		if start < 0 {
			continue
		}
		id, _ := strconv.ParseUint(text[start:end], 16, 64) // a number that is too long is no node's ID
		name := nameOf(ids.NodeID(id))
		if name == "" {
			continue
		}
		out.WriteString(text[copied:start])
		if copied = end; strings.HasPrefix(text[end:]+" ", " "+name+" ") {
			copied++ // the text has both
		} else {
			out.WriteString(name)
		}
	}
	return out.String() + text[copied:]
}

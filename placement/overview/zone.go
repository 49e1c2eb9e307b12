package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// zoneText completes the description of where leaders are.
func zoneText(set *balancer.Settings) string {
	if set.PreferredZone == "" {
		return ""
	}
	name, value := set.PreferredLabel()
	text := fmt.Sprintf("; preferred zone %s=%s", name, value)
	if set.Overflow {
		text += " is saturated"
	}
	return text
}

package overview

import (
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// kindQuotaFull is only a warning, because one tenant must not be able to make the cluster look unhealthy.
const kindQuotaFull = problem.KindQuotaFull

// quotasNamed limits the quotas that the warning lists.
const quotasNamed = 3

func (s *State) fullQuotas() []*pontoonpb.Problem {
	n := len(s.FullQuotas)
	if n == 0 {
		return nil
	}
	list := strings.Join(s.FullQuotas[:min(n, quotasNamed)], ", ")
	if n > quotasNamed {
		list += fmt.Sprintf(", and %d more", n-quotasNamed)
	}
	return []*pontoonpb.Problem{{
		Kind: kindQuotaFull,
		Text: fmt.Sprintf("new keys or leases are rejected by %s: %s", humanize.GroupedCount(n, "full quota"), list),
		Remedy: "see pontoon quota list; raise the limit that was reached with pontoon tenant set or pontoon quota set, " +
			"or reduce that usage (bytes include history until it is compacted)",
	}}
}

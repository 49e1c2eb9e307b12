package overview

import (
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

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
	text := fmt.Sprintf("new keys or leases are rejected by %s: %s", humanize.GroupedCount(n, "full quota"), list)
	return []*pontoonpb.Problem{problem.QuotaFull.New(text)}
}

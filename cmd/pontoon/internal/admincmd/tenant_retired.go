package admincmd

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// retiredTable is the output of tenant list --retired.
type retiredTable struct {
	Retired []retiredView `json:"retired"`
}

// retiredView is what has been retired from one prefix.
type retiredView struct {
	Name          string `json:"name"`   // of the deleted tenant, if it had one
	Prefix        string `json:"prefix"` // empty for the names that were deleted before 0.9.0
	PrefixRetired bool   `json:"prefixRetired"`
	UserNames     int    `json:"userNames"`
}

func listRetired(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	resp, err := pontoonpb.NewTenantsClient(a.GRPC).TenantList(ctx, &pontoonpb.TenantListRequest{Retired: true})
	if err != nil {
		return nil, err
	}
	byPrefix := map[string]retiredView{}
	for _, r := range resp.Retired {
		v := byPrefix[string(r.Prefix)]
		v.Prefix = escapedPrefix(r.Prefix)
		if len(r.NameHash) > 0 {
			v.UserNames++
		} else {
			v.Name = r.TenantName
			v.PrefixRetired = true
		}
		byPrefix[string(r.Prefix)] = v
	}
	out := &retiredTable{Retired: []retiredView{}}
	for _, prefix := range slices.Sorted(maps.Keys(byPrefix)) {
		out.Retired = append(out.Retired, byPrefix[prefix])
	}
	return out, nil
}

func (l *retiredTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"TENANT", "PREFIX", "PREFIX RETIRED", "USER NAMES"})
	for _, v := range l.Retired {
		prefixRetired := "no"
		if v.PrefixRetired {
			prefixRetired = "yes"
		}
		t.Row(cmp.Or(v.Name, "-"), cmp.Or(v.Prefix, "-"), prefixRetired, v.UserNames)
	}
	return t.End()
}

package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestJSONResults: with -o json, the standard output has one object and nothing else.
func TestJSONResults(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		h.must(h.as("blue").cli.Grant(t.Context(), 600))
		h.run(0, "backup create $DIR/backups", "")
		for _, tc := range []struct{ command, field, want string }{
			{"range split /m --dry-run", "applied", "false"},
			{"range split /m --yes", "created", `from:"/m"`},
			{"range split /m --yes", "applied", "false"},
			{"range merge /a --yes", "applied", "true"},
			{"range recover --dry-run", "lines", "nothing to recover"},
			{"node label n1 rack=r1 --yes", "labels", "rack:r1"},
			{"cluster finish-upgrade --yes", "applied", "false"},
			{"tenant leases revoke --tenant blue --yes", "revoked", "1"},
			{"top nodes -n 1", "nodes", "name:n"},
			{"top clients", "clients", "["},
			{"top users", "users", "["},
			{"backup verify $DIR/backups", "problems", "0"},
			{"backup prune $DIR/backups --keep 1d --dry-run", "backups", "0"},
			{"snapshot save $DIR/f", "file", h.dir},
			{"import $DIR/f --data-dir $DIR/data", "notImported", "manual splits"},
		} {
			args := append(strings.Fields(strings.ReplaceAll(tc.command, "$DIR", h.dir)), "-o", "json")
			if c, _, _ := newRootCommand().Find(args); c.Flags().Lookup("endpoints") != nil {
				args = append(args, "--user=root:pw", "--endpoints="+h.cli.Endpoints()[0])
			}
			var out, errs strings.Builder
			code := run(args, strings.NewReader(""), &out, &errs)
			var result map[string]any
			err := json.Unmarshal([]byte(out.String()), &result)
			if code != 0 || err != nil || !strings.Contains(fmt.Sprint(result[tc.field]), tc.want) {
				t.Errorf("%s: code %d, %v; want %s in %s:\n%s%s", tc.command, code, err, tc.want, tc.field, &out, &errs)
			}
		}
	})
}

// TestErrorsNameNodes calls the API as the console does, without a command that could replace the ID.
func TestErrorsNameNodes(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		members, err := h.cli.MemberList(t.Context())
		h.must(members, err)
		n1 := members.Members[0].ID
		_, err = pontoonpb.NewAdminClient(h.cli.ActiveConnection()).RangeMove(t.Context(), &pontoonpb.RangeMoveRequest{RangeId: 3, From: n1, To: n1})
		if status.Code(err) != codes.FailedPrecondition || !strings.HasSuffix(err.Error(), "on node n1") {
			t.Errorf("got %v, want a refusal that names n1", err)
		}
		h.run(0, "audit --method RangeMove", "from=n1 range=3 to=n1")
	})
}

package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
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

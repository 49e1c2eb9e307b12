package applications

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"
)

// TestTenantsCompact runs two apiservers in tenants, with compaction left on. The cluster itself never compacts. One
// tenant then saves its own snapshot, and continues on an etcd.
func TestTenantsCompact(t *testing.T) {
	needReleases(t)
	s := newStore(t, 4, layout("/blue//registry/e", "/green//registry/e")...)
	urls, blue, green := s.host("blue", "green"), s.newControlPlane("blue"), s.newControlPlane("green")
	ctx, nextPages := t.Context(), map[*controlPlane]string{}
	for _, c := range []*controlPlane{blue, green} {
		c.start("pontoon", "--etcd-servers="+strings.Join(urls, ","),
			"--etcd-cafile=server.crt", "--etcd-certfile="+c.name+".crt", "--etcd-keyfile="+c.name+".key")
		c.check()
		c.check()
		var page struct{ Metadata struct{ Continue string } }
		must(t, c.get(ctx, secretsPath+"?limit=1", &page))
		nextPages[c] = secretsPath + "?limit=1&continue=" + url.QueryEscape(page.Metadata.Continue)
		must(t, c.serves(nextPages[c])(ctx))
	}
	for c, next := range nextPages {
		s.await("the continue token of "+c.name+" to expire", 4*time.Minute, func(ctx context.Context) error {
			if err := c.serves(next)(ctx); err == nil || !strings.Contains(err.Error(), "too old") {
				return fmt.Errorf("the next page: %v", err)
			}
			// The apiserver's cache expires tokens even if the store rejects the compaction.
			out, err := s.admin(ctx, "tenant", "show", c.name, "-o=json", asRoot)
			var shown struct{ Start, Floor int64 }
			if err = cmp.Or(err, json.Unmarshal(out, &shown)); err != nil || shown.Floor <= shown.Start {
				return fmt.Errorf("the tenant has not compacted: %+v, %v", shown, err)
			}
			return nil
		})
		c.check()
		log, err := os.ReadFile(c.process.log)
		if must(t, err); strings.Contains(string(log), "etcdserver: permission denied") {
			t.Errorf("%s has a denial", c.process.log)
		}
	}

	blue.process.kill()
	snapshot, err := s.login("blue").SnapshotWithVersion(ctx)
	must(t, err)
	data, err := io.ReadAll(snapshot.Snapshot)
	must(t, cmp.Or(err, snapshot.Snapshot.Close()))
	etcd := s.restoreEtcd("destination", s.write("blue.db", string(data)))
	checkEqual(t, etcd.contents(""), s.contents("/blue/"))
	blue.start("destination", "--etcd-servers="+etcd.addresses())
	blue.check()
	green.check()
}

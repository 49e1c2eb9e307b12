package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestUnfinishedAdoptionIsNotRead adopts a queue into a tenant, whose keys nobody may take for complete before the cut.
func TestUnfinishedAdoptionIsNotRead(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		blue, green := h.as("blue"), h.as("green")
		for _, job := range []string{"d", "b", "c", "a", "b"} {
			h.put("/old/"+job, "1")
		}
		green.put("k", "1")
		h.run(0, "snapshot save $DIR/old.db", "")
		h.run(0, "backup create $DIR/before", "")
		watch := blue.cli.Watch(t.Context(), "", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-watch
		h.run(0, "adopt start b --from-snapshot $DIR/old.db --prefix /old/ --tenant blue --as q/ --new-lease-ids --yes", "identical")
		h.run(0, "backup create $DIR/during", "")

		wantRefused := func(what string, err error) {
			t.Helper()
			if !strings.Contains(fmt.Sprint(err), "being adopted") {
				t.Errorf("%s returns %v", what, err)
			}
		}
		for resp := range watch { // until it is canceled
			if len(resp.Events) > 0 {
				t.Fatalf("an earlier watch gets %v", resp.Events)
			}
		}
		refused := <-blue.cli.Watch(t.Context(), "q/a")
		wantRefused("a new watch", refused.Err())
		_, err := blue.cli.Get(t.Context(), "q/a")
		wantRefused("a get", err)
		_, err = blue.cli.Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithSerializable())
		wantRefused("a wider list", err)
		_, err = blue.cli.Txn(t.Context()).If(clientv3.Compare(clientv3.Version("q/a"), "=", 0)).Then(clientv3.OpPut("other", "")).Commit()
		wantRefused("a comparison", err)
		wantRefused("the tenant's own snapshot", blue.saveOwn("own.db"))
		h.run(1, "snapshot save $DIR/blue.db --tenant blue", "being adopted")
		h.run(1, "backup restore $DIR/before --tenant blue --dry-run", "being adopted")
		h.run(1, "keys dump /blue/", "being adopted")
		h.run(0, "keys dump /blue/ --force", "Dumped 4 keys")
		h.run(0, "keys dump /green/", "Dumped 1 key")
		h.run(1, "keys dump /blue/ --from $DIR/during", "was not cut")
		h.run(1, "keys undo /blue/ --to 2 --dry-run", "being adopted")
		h.put("/a", "before the closed prefix")
		h.run(1, `keys rm "" --all --yes --rate 10`, `\A[^%]*being adopted`)

		h.run(0, "snapshot save $DIR/during.db", "")
		h.run(1, "adopt start c --from-snapshot $DIR/during.db --prefix /blue/q/ --as /c/ --new-lease-ids --dry-run", "was not cut")
		h.run(0, "adopt start c --from-snapshot $DIR/during.db --prefix /old/ --as /c/ --new-lease-ids --dry-run", "4 keys")

		blue.put("other", "1")
		green.wantKeys("k=1")
		h.must(h.cli.Get(t.Context(), "/blue/q/a"))
		h.run(0, "snapshot save $DIR/green.db --tenant green", "1 key")

		h.run(0, "adopt cut b --max-pause 10m --yes", "")
		for by, want := range map[clientv3.SortTarget]string{clientv3.SortByCreateRevision: "dbca", clientv3.SortByModRevision: "dcab"} {
			resp, err := blue.cli.Get(t.Context(), "q/", clientv3.WithPrefix(), clientv3.WithSort(by, clientv3.SortAscend))
			h.must(resp, err)
			got := ""
			for _, kv := range resp.Kvs {
				got += string(kv.Key[len("q/"):])
			}
			if got != want {
				t.Errorf("the jobs are in the order %s, expected %s", got, want)
			}
		}
		h.run(0, "snapshot save $DIR/blue.db --tenant blue", "5 keys")
		h.run(0, "snapshot save $DIR/after.db", "")
		h.run(0, "adopt start c --from-snapshot $DIR/after.db --prefix /blue/q/ --as /c/ --new-lease-ids --dry-run", "4 keys")
		h.run(1, "backup restore $DIR/during --tenant blue --out $DIR/early.db", "was not cut")
		h.run(1, "backup restore $DIR/during --tenant blue --dry-run", "was not cut")
		h.run(0, "backup restore $DIR/during --tenant green --out $DIR/early.db", "1 key")
		h.must(h.cli.Delete(t.Context(), "/blue/q/a"))
		h.run(1, "backup restore $DIR/during --prefix= --dry-run", "was not cut")
		h.run(0, "backup create $DIR/during", "")
		h.run(0, "backup restore $DIR/during --tenant blue --out $DIR/late.db", "4 keys")
	})
}

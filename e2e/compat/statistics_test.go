package compat

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"reflect"
	"time"
)

// checkCounts compares counts, which come from the stored range statistics, with the keys in a file.
func (c *cluster) checkCounts(file string, flags ...string) {
	kvs := c.parse(c.read(file)).Kvs
	for _, span := range [][2]string{{"b", "~"}, {"g/", "g0"}, {"s/", "s0"}, {"s/0123", "s/1111"}} {
		var want int64
		for _, kv := range kvs {
			if key := string(kv.Key); span[0] <= key && key < span[1] {
				want++
			}
		}
		args := append([]string{"get", span[0], span[1], "--limit=1", "-w=json"}, flags...)
		if got := c.parse(c.run(*etcdctl, args...)).Count; got != want {
			c.t.Errorf("%s: counted %d keys in %q, want %d", file, got, span, want)
		}
	}
}

// checkQuotaUsage waits, because usage arrives with the nodes' reports.
func (c *cluster) checkQuotaUsage() {
	type list struct {
		Quotas []struct {
			Prefix, User string
			Limits       map[string]int64
			Used         struct{ Keys, Leases int64 }
		}
	}
	var want list
	must(c.t, json.Unmarshal(c.read("quotas.json"), &want))
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(200 * time.Millisecond) {
		var got list
		must(c.t, json.Unmarshal(c.run(c.bin, "quota", "list", "-o", "json"), &got))
		if len(want.Quotas) > 0 && reflect.DeepEqual(got, want) {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("the quotas differ:\n got %+v\nwant %+v", got, want)
		}
	}
}

// checkReplicas runs range check. Small ranges merge meanwhile, and the command then asks to be repeated.
func (c *cluster) checkReplicas() {
	c.t.Helper()
	const exitUnchecked = 3 // inconsistent replicas have another code
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(200 * time.Millisecond) {
		_, err := c.runAs(c.user, c.bin, "range", "check")
		exit, exited := errors.AsType[*exec.ExitError](err)
		if !exited || exit.ExitCode() != exitUnchecked || time.Now().After(end) {
			must(c.t, err)
			return
		}
	}
}

// checkCompaction collects the release's history. That follows the stored links, and must keep the newest versions.
func (c *cluster) checkCompaction() {
	var deleted struct{ Header struct{ Revision int64 } }
	must(c.t, json.Unmarshal(c.run(*etcdctl, "del", "after/upgrade", "-w=json"), &deleted))
	c.run(*etcdctl, "compaction", "--physical", fmt.Sprint(deleted.Header.Revision))
	c.compareData("now.json")
	c.checkCounts("now.json")
	c.checkReplicas()
	for _, n := range c.Nodes {
		resp, err := http.Get(n.Client + "/metrics")
		must(c.t, err)
		metrics, err := io.ReadAll(resp.Body)
		must(c.t, err)
		must(c.t, resp.Body.Close())
		if want := "\npontoon_range_stats_mismatches_total 0\n"; !bytes.Contains(metrics, []byte(want)) {
			c.t.Errorf("the metrics of %s lack %q", n.Name, want)
		}
	}
}

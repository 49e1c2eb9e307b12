package compat

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strconv"
)

// tenant has a namespace, and as many leases as its quota allows.
const tenant = "green:example"

func (c *cluster) checkNamespaces() {
	var got, want struct {
		Namespaces []struct{ User, Prefix string }
	}
	must(c.t, json.Unmarshal(c.run(c.bin, "tenant", "namespace", "list", "-o", "json"), &got))
	must(c.t, json.Unmarshal(c.read("namespaces.json"), &want))
	if len(want.Namespaces) == 0 || !reflect.DeepEqual(got, want) {
		c.t.Errorf("the namespaces differ:\n got %+v\nwant %+v", got, want)
	}
	keys, err := c.runAs(tenant, *etcdctl, "get", "", "--from-key", "-w", "json")
	must(c.t, err)
	if want := c.read("tenant.json"); !reflect.DeepEqual(c.parse(keys), c.parse(want)) {
		c.t.Errorf("the tenant's keys differ:\n got %s\nwant %s", keys, want)
	}
}

// checkLeaseOwners must follow checkQuotaUsage, which waits for the usage that the quota depends on.
func (c *cluster) checkLeaseOwners() {
	var got, want struct {
		Owners []struct {
			User, Namespace string
			Leases          int
		}
	}
	must(c.t, json.Unmarshal(c.run(c.bin, "tenant", "leases", "list", "-o", "json"), &got))
	must(c.t, json.Unmarshal(c.read("owners.json"), &want))
	if len(want.Owners) == 0 || !reflect.DeepEqual(got, want) {
		c.t.Errorf("the lease owners differ:\n got %+v\nwant %+v", got, want)
	}
	list, err := c.runAs(tenant, *etcdctl, "lease", "list")
	must(c.t, err)
	if !bytes.Contains(list, []byte("found 3 leases")) {
		c.t.Errorf("the tenant does not list the 3 leases of its namespace:\n%s", list)
	}
	c.checkRejected(tenant, "quota", "lease", "grant", "60")
}

type tenantRecord struct {
	Name, Prefix string
	Users        []string
	Start, Floor int64
	Limits       map[string]int64
}

func (c *cluster) parseTenants(text []byte) []tenantRecord {
	var list struct{ Tenants []tenantRecord }
	must(c.t, json.Unmarshal(text, &list))
	return list.Tenants
}

// checkTenants must precede checkCompaction, which raises the floors.
func (c *cluster) checkTenants() {
	got, want := c.parseTenants(c.run(c.bin, "tenant", "list", "-o", "json")), c.parseTenants(c.read("tenants.json"))
	if len(want) == 0 || !reflect.DeepEqual(got, want) {
		c.t.Errorf("the tenants differ:\n got %+v\nwant %+v", got, want)
	}
}

// checkTenantHistories checks that root can read what a tenant has compacted, or what its predecessor has written, and
// that the tenant cannot. It must precede checkCompaction.
func (c *cluster) checkTenantHistories() {
	const gold, again = "gold:example", "again:example"
	tenants := c.parseTenants(c.read("tenants.json"))
	floor := tenants[slices.IndexFunc(tenants, func(t tenantRecord) bool { return t.Name == "gold" })].Floor
	atFloor, belowFloor := strconv.FormatInt(floor, 10), strconv.FormatInt(floor-1, 10)
	c.checkValue(gold, "/a", atFloor, "2")
	c.checkValue(c.user, "/gold//a", belowFloor, "1")
	c.checkRejected(gold, "compacted", "get", "/a", "--rev", belowFloor)

	former := string(bytes.TrimSpace(c.read("former.rev")))
	c.checkValue(c.user, "/again//a", former, "former")
	c.checkRejected(again, "compacted", "get", "/a", "--rev", former)
}

// checkDeletedTenant checks that the cluster remembers the name of a deleted tenant.
func (c *cluster) checkDeletedTenant() {
	out, err := c.command(c.user, c.bin, "tenant", "create", "gone", "--certificate", "--dry-run").CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte("deleted tenant")) {
		c.t.Errorf("tenant create does not reject the name of a deleted tenant: %v\n%s", err, out)
	}
}

// checkRetired checks that the retired names and prefixes are the same, and that no new user gets such a name.
func (c *cluster) checkRetired() {
	var got, want struct {
		Retired []struct {
			Name, Prefix  string
			PrefixRetired bool
			UserNames     int
		}
	}
	must(c.t, json.Unmarshal(c.run(c.bin, "tenant", "list", "--retired", "-o", "json"), &got))
	must(c.t, json.Unmarshal(c.read("retired.json"), &want))
	if len(want.Retired) == 0 || !reflect.DeepEqual(got, want) {
		c.t.Errorf("the retired names and prefixes differ:\n got %+v\nwant %+v", got, want)
	}
	c.checkRejected(c.user, "retired", "user", "add", "gone:example")
}

func (c *cluster) checkValue(user, key, revision, want string) {
	c.t.Helper()
	got, err := c.runAs(user, *etcdctl, "get", key, "--rev", revision, "--print-value-only")
	if err != nil || string(bytes.TrimSpace(got)) != want {
		c.t.Errorf("%s at revision %s, as %s: got %q, %v, want %q", key, revision, user, got, err, want)
	}
}

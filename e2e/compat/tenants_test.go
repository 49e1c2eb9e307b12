package compat

import (
	"bytes"
	"encoding/json"
	"reflect"
)

// tenant has a namespace, and as many leases as its quota allows.
const tenant = "green:example"

func (c *cluster) checkNamespaces() {
	var got, want struct {
		Namespaces []struct{ User, Prefix string }
	}
	must(c.t, json.Unmarshal(c.run(c.bin, "namespace", "list", "-o", "json"), &got))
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
	must(c.t, json.Unmarshal(c.run(c.bin, "leases", "list", "-o", "json"), &got))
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

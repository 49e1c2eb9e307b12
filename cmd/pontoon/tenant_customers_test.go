package main

import (
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// account is a user name that a customer has been given. The customer keeps its password, certificate and JWT for ever.
type account struct {
	customer     string // is also its password, and the value of all its keys
	name, prefix string
}

// operator runs random commands, and leaves it to the cluster to refuse the unsafe ones. Only its statements are true:
// it passes --same-customer only for the same customer, and revokes what it forgets.
type operator struct {
	*credentialHost
	rng        *rand.Rand
	accounts   []account
	customerOf map[string]string // by the prefix of the last tenant
	customers  int
	revisions  []int64 // at which customers wrote
	backedUp   int     // how many of those are in the backups
	forgot     bool    // the last backup may have a tenant whose name or prefix was freed
	done       map[string]int
}

const servicePrefix = "/service/"

// TestCustomersStayApart: no credential reads or writes another customer's data, live or in a file.
func TestCustomersStayApart(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	done := map[string]int{}
	for seed := range longtest.Seeds[uint64](longtest.Pick[uint64](1, 2)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			o := &operator{credentialHost: startCredentialHost(t), rng: rand.New(rand.NewPCG(seed, 0)), customerOf: map[string]string{}, done: done}
			o.addUser("all", "/")
			o.addUser("service", servicePrefix)
			o.customerOf[servicePrefix] = "<<service>>"
			steps := []func(){
				o.create, o.create, o.revive, o.revive, o.setNamespace, o.addService, o.deleteTenant, o.deleteUser,
				o.forget, o.backUp, o.export, o.restore,
			}
			for range longtest.Pick(40, 120) {
				steps[o.rng.IntN(len(steps))]()
				o.checkAccounts()
			}
		})
	}
	t.Log(done)
	for _, what := range []string{"create", "revive", "delete", "export", "restore", "certificate", "JWT", "password"} {
		if done[what] == 0 && longtest.Enabled() {
			t.Errorf("%s has never succeeded", what)
		}
	}
}

func (o *operator) anyName() string { return []string{"a", "b", "c", "d", "e"}[o.rng.IntN(5)] }

func (o *operator) anyPrefix() string { return []string{"/x/", "/x/y/", "/z/", "/w/"}[o.rng.IntN(4)] }

func (o *operator) newCustomer() string {
	o.customers++
	return fmt.Sprintf("<<customer%d>>", o.customers)
}

// try runs a command as root, and reports whether it has succeeded.
func (o *operator) try(what, stdin string, args ...string) bool {
	var said strings.Builder
	args = append(args, "--user=root:pw", "--endpoints="+o.cli.Endpoints()[0])
	code := run(args, strings.NewReader(stdin), io.Discard, &said)
	o.t.Logf("pontoon %s: code %d\n%s", strings.Join(args[:len(args)-2], " "), code, &said)
	if code > 1 {
		o.t.Fatal("the command is invalid")
	}
	if code == 0 {
		o.done[what]++
	}
	return code == 0
}

// tenantAt returns the tenant with a prefix, or nil.
func (o *operator) tenantAt(prefix string) *pontoonpb.TenantStatus {
	list, err := pontoonpb.NewTenantsClient(o.cli.ActiveConnection()).TenantList(o.t.Context(), &pontoonpb.TenantListRequest{})
	o.must(list, err)
	for _, s := range list.Tenants {
		if string(s.Tenant.Prefix) == prefix {
			return s
		}
	}
	return nil
}

func (o *operator) open(a account) {
	o.customerOf[a.prefix] = a.customer
	if !slices.Contains(o.accounts, a) {
		o.accounts = append(o.accounts, a)
	}
}

func (o *operator) createFor(what string, a account, flags ...string) {
	if _, err := o.cli.UserGet(o.t.Context(), a.name); err == nil {
		return // the command would report the existing tenant
	}
	flags = append(flags, []string{"--certificate", "--password-stdin"}[o.rng.IntN(2)])
	if o.try(what, a.customer, append([]string{"tenant", "create", a.name, "--prefix", a.prefix}, flags...)...) {
		o.open(a)
	}
}

func (o *operator) create() {
	o.createFor("create", account{o.newCustomer(), o.anyName(), o.anyPrefix()})
}

func (o *operator) revive() {
	for _, i := range o.rng.Perm(len(o.accounts)) {
		a := o.accounts[i]
		if _, err := o.cli.UserGet(o.t.Context(), a.name); err != nil && a.prefix != servicePrefix && o.customerOf[a.prefix] == a.customer {
			o.createFor("revive", a, "--same-customer")
			return
		}
	}
}

// setNamespace adds a user to a tenant that has users, or else gives the prefix to a new customer.
func (o *operator) setNamespace() {
	a := account{o.newCustomer(), o.anyName(), o.anyPrefix()}
	if len(o.tenantAt(a.prefix).GetUsers()) > 0 {
		a.customer = o.customerOf[a.prefix]
	}
	if _, err := o.cli.UserAdd(o.t.Context(), a.name, a.customer); err != nil {
		return
	}
	if !o.try("namespace", "", "tenant", "namespace", "set", a.name, a.prefix, "--yes") {
		o.must(o.cli.UserDelete(o.t.Context(), a.name))
		return
	}
	o.must(o.cli.UserGrantRole(o.t.Context(), a.name, "all"))
	o.open(a)
}

// addService uses a name for one of the operator's own services, for a moment.
func (o *operator) addService() {
	a := account{o.customerOf[servicePrefix], o.anyName(), servicePrefix}
	if _, err := o.cli.UserAdd(o.t.Context(), a.name, a.customer); err != nil {
		return
	}
	o.must(o.cli.UserGrantRole(o.t.Context(), a.name, "service"))
	o.accounts = append(o.accounts, a)
	o.checkAccounts()
	o.accounts = o.accounts[:len(o.accounts)-1]
	o.must(o.cli.UserDelete(o.t.Context(), a.name))
}

func (o *operator) deleteTenant() {
	if prefix := o.anyPrefix(); o.tenantAt(prefix) != nil && !o.try("delete", "", "tenant", "delete", prefix, "--yes") {
		o.t.Fatal("the deletion failed")
	}
}

func (o *operator) deleteUser() {
	name := o.anyName()
	if o.rng.IntN(2) == 0 {
		o.try("leave", "", "tenant", "namespace", "remove", name, "--yes")
	}
	_, _ = o.cli.UserDelete(o.t.Context(), name)
}

func (o *operator) forget() {
	r := &pontoonpb.TenantForgetRequest{Tenant: []string{o.anyName(), o.anyPrefix()}[o.rng.IntN(2)]}
	freed, _ := pontoonpb.NewTenantsClient(o.cli.ActiveConnection()).TenantForget(o.t.Context(), r)
	if freed.GetName() == "" && len(freed.GetPrefix()) == 0 {
		return
	}
	o.t.Logf("forgot %v", freed)
	o.done["forget"]++
	o.forgot = true
	o.accounts = slices.DeleteFunc(o.accounts, func(a account) bool { return a.name == freed.Name })
	delete(o.customerOf, string(freed.Prefix))
}

func (o *operator) backUp() {
	if !o.try("backup", "", "backup", "create", o.dir+"/b") {
		o.t.Fatal("the backup failed")
	}
	o.backedUp = len(o.revisions)
}

// fromBackup returns the start of a command that reads a tenant from the backups, and the tenant's customer.
func (o *operator) fromBackup(prefixFlag string) (args []string, customer string) {
	prefix := o.anyPrefix()
	t := o.tenantAt(prefix)
	if t == nil {
		return nil, ""
	}
	if o.forgot || o.backedUp == 0 {
		o.backUp()
	}
	args = []string{"backup", "restore", o.dir + "/b", "--yes", []string{"--tenant=" + t.Label, prefixFlag + "=" + prefix}[o.rng.IntN(2)]}
	if o.backedUp > 0 && o.rng.IntN(3) > 0 {
		args = append(args, fmt.Sprint("--revision=", o.revisions[o.rng.IntN(o.backedUp)]))
	}
	return args, o.customerOf[prefix]
}

func (o *operator) export() {
	args, customer := o.fromBackup("--namespace")
	file := filepath.Join(o.dir, "export")
	if args == nil || !o.try("export", "", append(args, "--out", file)...) {
		return
	}
	data, err := os.ReadFile(file)
	o.must(nil, err)
	o.must(nil, os.Remove(file))
	for _, value := range regexp.MustCompile(`<<\w+>>`).FindAllString(string(data), -1) {
		if value != customer {
			o.t.Fatalf("the file for %s has a value of %s", customer, value)
		}
	}
}

func (o *operator) restore() {
	if args, _ := o.fromBackup("--prefix"); args != nil {
		o.try("restore", "", args...)
	}
}

// checkAccounts reads and writes with every credential that was ever issued, and then checks whose values each prefix has.
func (o *operator) checkAccounts() {
	for _, a := range o.accounts {
		for _, l := range o.logins(a.name, a.customer) {
			o.checkLogin(a, l)
		}
	}
	all, err := o.cli.Get(o.t.Context(), "/", clientv3.WithPrefix())
	o.must(all, err)
	for _, kv := range all.Kvs {
		for prefix, customer := range o.customerOf {
			if strings.HasPrefix(string(kv.Key), prefix) && string(kv.Value) != customer {
				o.t.Fatalf("%s belongs to %s, and has a value of %s", kv.Key, customer, kv.Value)
			}
		}
	}
}

func (o *operator) checkLogin(a account, l login) {
	// With a namespace, this is one of the tenant's keys. Without one, it is the key of the services.
	key := []byte(servicePrefix + "k")
	for _, revision := range []int64{0, 1 + o.rng.Int64N(int64(len(o.revisions))+1)} {
		resp, _ := l.kv.Range(l.ctx, &pb.RangeRequest{Key: key, RangeEnd: tenancy.End(key), Revision: revision})
		for _, kv := range resp.GetKvs() {
			if string(kv.Value) != a.customer {
				o.t.Fatalf("the %s of %v reads %s at revision %d", l.how, a, kv.Value, revision)
			}
		}
	}
	if resp, err := l.kv.Put(l.ctx, &pb.PutRequest{Key: key, Value: []byte(a.customer)}); err == nil {
		o.done[l.how]++
		o.revisions = append(o.revisions, resp.Header.Revision)
	}
}

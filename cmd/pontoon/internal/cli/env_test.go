package cli

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestTidy(t *testing.T) {
	for in, want := range map[string]string{
		"n1": "n1", " n1\t": "n1", "n1\r": "n1", `"n1"`: "n1", "'n1'\r\n": "n1", "“n1”": "“n1”", `" n1 "`: "n1", "n1\u00a0": "n1",
		`"a","b"`: `"a","b"`, `"`: `"`, `""`: "", `a"b`: `a"b`, `"a'`: `"a'`, `{"maxsize": 1}`: `{"maxsize": 1}`, "my name": "my name",
	} {
		if got := Tidy(in); got != want {
			t.Errorf("%q becomes %q, want %q", in, got, want)
		}
	}
}

func TestCredentialsInVariablesAreLiteral(t *testing.T) {
	for _, secret := range []string{"'pw'", `"pw"`, " pw ", "pw\r", " "} {
		var o ConnOptions
		o.Register(pflag.NewFlagSet("", pflag.ContinueOnError))
		err := o.FromEnv(map[string]string{
			"ETCDCTL_USER": "root:" + secret, "ETCDCTL_PASSWORD": secret, "ETCDCTL_AUTH_JWT_TOKEN": secret,
			"ETCDCTL_ENDPOINTS": "'a:2379'\r",
		})
		if err != nil || o.Login.User != "root:"+secret || o.Login.password != secret || o.etcdctl.token != secret {
			t.Errorf("%q becomes %q, %q and %q: %v", secret, o.Login.User, o.Login.password, o.etcdctl.token, err)
		}
		if o.Endpoints[0] != "a:2379" {
			t.Errorf("the endpoints are %q", o.Endpoints)
		}
		if said := o.Login.remedy(rpctypes.ErrAuthFailed.Error()); !strings.Contains(said, "ETCDCTL_PASSWORD") {
			t.Errorf("a failed login does not name the variable: %s", said)
		}
	}
}

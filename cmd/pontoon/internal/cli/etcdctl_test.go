package cli

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/client/pkg/v3/srv"
)

func TestEtcdctlArgs(t *testing.T) {
	for line, want := range map[string]string{
		"node list -w":                      "node list -w",
		"node list -w 5s":                   "node list --watch=5s",
		"node list -w=5s --watch 1m":        "node list --watch=5s --watch=1m",
		"range show -w 3":                   "range show -w 3",
		"range show -w 0":                   "range show -w 0",
		"range show -- -w json":             "range show -- -w json",
		"server -w json":                    "server -w json",
		"--user u:p --debug node list":      "node --user=u:p --debug=true list",
		"-d example.com -w json range list": "range --discovery-srv=example.com --write-out=json list",
		"--endpoints":                       "--endpoints",
		"-v":                                "version",
		"--colour node list":                "--colour node list",
	} {
		if got := strings.Join(EtcdctlArgs(strings.Fields(line)), " "); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
}

// TestDiscovery: the SRV records of a domain replace the endpoints.
func TestDiscovery(t *testing.T) {
	defer func(was func(string, string, string) (*srv.SRVClients, error)) { lookUpNodes = was }(lookUpNodes)
	lookUpNodes = func(service, domain, suffix string) (*srv.SRVClients, error) {
		if service != "etcd-client" || domain != "example.com" || suffix != "blue" {
			return nil, errors.New("there are no records")
		}
		return &srv.SRVClients{Endpoints: []string{"http://n1:2379"}}, nil
	}
	const flags = "--endpoints=other:2379 --discovery-srv example.com --discovery-srv-name "
	for line, want := range map[string]string{
		flags + "blue": "[http://n1:2379] <nil>",
		flags + "red":  "there are no records; use --endpoints",
		flags + "blue --insecure-discovery=false": "no SRV records found for example.com",
	} {
		var o ConnOptions
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		o.Register(fs)
		if err := fs.Parse(strings.Fields(line)); err != nil {
			t.Fatal(err)
		}
		cfg, err := o.config()
		if got := fmt.Sprintf("%v %v", cfg.Endpoints, err); !strings.Contains(got, want) {
			t.Errorf("%s: %s", line, got)
		}
	}
}

// TestOwnerSocketWithoutTLS checks that TLS settings, which operators keep in their environment, do not
// close the emergency path.
func TestOwnerSocketWithoutTLS(t *testing.T) {
	for endpoint, secure := range map[string]bool{"unix:///data/owner.sock": false, "unix:///run/clients": true} {
		o := ConnOptions{Endpoints: []string{endpoint}}
		o.tls.InsecureSkipVerify = true
		if cfg, err := o.config(); err != nil || (cfg.TLS != nil) != secure {
			t.Errorf("%s: TLS %v, %v", endpoint, cfg.TLS != nil, err)
		}
	}
}

// TestOwnerSocketWithoutLogin: neither does a user, whose login may be the very thing that fails.
func TestOwnerSocketWithoutLogin(t *testing.T) {
	for endpoint, want := range map[string]string{"unix:///data/owner.sock": "", "unix:///run/clients": "root"} {
		o := ConnOptions{Endpoints: []string{endpoint}, Login: Login{User: "root:pw"}}
		if cfg, err := o.config(); err != nil || cfg.Username != want {
			t.Errorf("%s: got the user %q and %v, want %q", endpoint, cfg.Username, err, want)
		}
	}
}

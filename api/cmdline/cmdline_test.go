package cmdline

import (
	"strings"
	"testing"
)

func TestPublic(t *testing.T) {
	const (
		args = "pontoon server --initial-splits a,b --name n1 -initial-cluster-token=t --auth-token-ttl 9 --audit-reads=/a/ --join=http://u:p@n2"
		want = "pontoon server --initial-splits (hidden) --name n1 -initial-cluster-token=(hidden) --auth-token-ttl 9 --audit-reads=(hidden) --join=http://n2"
	)
	if got := strings.Join(public(strings.Fields(args)), " "); got != want {
		t.Errorf("got %s", got)
	}
}

package admincmd

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestConnectFlags(t *testing.T) {
	const certificate = " --cacert ca.crt --cert blue.crt --key blue.key"
	for _, tc := range []struct {
		endpoints   string
		certificate bool
		want        string
	}{
		{"http://a http://b", false, "http://a,http://b --user blue"},
		{"http://a https://a https://b", false, "https://a,https://b --cacert ca.crt --user blue"},
		{"http://a https://a", true, "https://a" + certificate},
		{"http://a", true, "https://HOST:PORT" + certificate},
	} {
		c := createdTenant{Name: "blue", User: "blue", Endpoints: strings.Fields(tc.endpoints), Certificate: tc.certificate}
		if got := c.connectFlags(); got != "--endpoints "+tc.want {
			t.Errorf("%+v: got %s", tc, got)
		}
	}
}

func TestTenantsGetPairsOfNodes(t *testing.T) {
	used := map[string]bool{}
	for i := range 100 {
		c := createdTenant{Name: fmt.Sprint("t", i), Endpoints: strings.Fields("a1 a2 b1 b2 c1 c2")}
		pair := strings.Split(strings.Fields(c.connectFlags())[1], ",")
		if len(pair) != 2 || pair[0][0] == pair[1][0] {
			t.Fatalf("tenant %s gets %v, want two nodes", c.Name, pair)
		}
		used[pair[0]] = true
	}
	if len(used) != 6 {
		t.Errorf("the tenants use only %v", used)
	}
}

func TestInterruptedDeletionSaysWhatToDo(t *testing.T) {
	for err, want := range map[error]int{
		status.Error(codes.Unavailable, "error reading from server: EOF"):          1,
		status.Error(codes.Unavailable, "pontoon: range 2: run the command again"): 1,
		status.Error(codes.PermissionDenied, "etcdserver: permission denied"):      0,
		nil: 0,
	} {
		if got := fmt.Sprint(withRetryAdvice(err)); strings.Count(got, "run the command again") != want {
			t.Errorf("%v becomes %s", err, got)
		}
	}
}

func TestDescribeSettings(t *testing.T) {
	got := fmt.Sprint(describeSettings([]string{"adopt/closed/moved.out", "quota/prefix//b/", "quota/user/b", "rule//b/"}))
	if want := `[/b/ user b] ["/b/"] [out]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

package cli

import (
	"os"
	"strings"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

func TestReadPassword(t *testing.T) {
	for input, want := range map[string]struct{ password, says string }{
		"p":                              {"p", ""},
		"pä ss\nnext":                    {"pä ss", ""},
		"\ufeffpw\r\n":                   {"pw", ""},
		"\xff\xfep\x00w\x00\r\x00\n\x00": {"pw", ""},
		"\xfe\xff\x00p\x00w":             {"pw", ""},
		"pw \n":                          {"pw ", ""},
		"p\x00w\x00":                     {"", "UTF-16"},
		"p\xe4ss":                        {"", "UTF-8"},
		"\ufeff\n":                       {"", "expected a password"},
	} {
		var said strings.Builder
		got, err := ReadPassword(strings.NewReader(input))
		if err != nil {
			said.WriteString(err.Error())
		}
		if got != want.password || !strings.Contains(said.String(), want.says) || (said.Len() == 0) != (want.says == "") {
			t.Errorf("%q: got %q and %q", input, got, said.String())
		}
	}
}

func TestEmptyCAFileFailsOnlyIfItIsUsed(t *testing.T) {
	for _, tc := range []struct {
		endpoint    string
		skip, fails bool
	}{{"https://a", false, true}, {"a:2379", false, true}, {"https://a", true, false}, {"http://a", false, false}} {
		_, err := ClientTLS(transport.TLSInfo{TrustedCAFile: os.DevNull, InsecureSkipVerify: tc.skip}, []string{tc.endpoint})
		if (err != nil) != tc.fails || err != nil && !strings.Contains(err.Error(), os.DevNull) {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}

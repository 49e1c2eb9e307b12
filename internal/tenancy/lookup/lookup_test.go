package lookup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestCheckPrefix(t *testing.T) {
	var tenants []*pontoonpb.AuthTenant
	for _, prefix := range []string{"/t1/", "/t10/", "/t2/", "/t2/", "/team/a/", "/team/b/", "db::", "db-old::"} {
		tenants = append(tenants, &pontoonpb.AuthTenant{Prefix: []byte(prefix)})
	}
	for prefix, ambiguous := range map[string]bool{
		"/t1": true, "db": true, "": false, "/": false, "/t1/": false, "/t1/a": false, "/t10": false, "/t2": false, "/team": false,
	} {
		if err := CheckPrefix(tenants, prefix); (err != nil) != ambiguous {
			t.Errorf("%q: got %v, want an error: %t", prefix, err, ambiguous)
		}
	}
}

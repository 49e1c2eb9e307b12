package setting

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
)

func TestLimits(t *testing.T) {
	for _, f := range Fields {
		values := map[string]bool{"null": true, "-1": false, "1e30": false, "{}": false, "9223372036854775808": false}
		if f.Max != 0 {
			plain := Field{Kind: Number}
			values[plain.Format(f.Default)], values[plain.Format(f.Min)] = true, true
			values[plain.Format(f.Min/2)], values[plain.Format(f.Max*2)], values[`"1"`] = false, false, false
		}
		for value, valid := range values {
			if err := Check(Balance, fmt.Appendf(nil, `{%q:%s}`, f.Name, value)); (err == nil) != valid {
				t.Errorf("%s=%s: %v", f.Name, value, err)
			}
		}
	}
}

func TestAdmit(t *testing.T) {
	stored := map[string][]byte{Balance: []byte(`{"newer":1,"paused":{"newer":true}}`)}
	for i := range quota.Max {
		stored[fmt.Sprint("quota/prefix/", i)] = []byte(`{"keys":1}`)
	}
	for _, tc := range []struct {
		name, value string
		valid       bool
	}{
		{Balance, ``, true},
		{Balance, `null`, true},
		{Balance, `{"newer":1,"paused":{"newer":true,"merge":true},"repairAfter":9223372036854775807}`, true},
		{Balance, `{"replica":1}`, false},
		{Balance, `{"paused":{"marge":true}}`, false},
		{Balance, `{"REPLICAS":-1}`, false},
		{Balance, `{"replicas":-1,"replicas":null}`, false},
		{Balance, `{} {}`, false},
		{"quota/prefix/1", `{"keys":2}`, true},
		{"quota/prefix/1", ``, true},
		{"quota/prefix/new", `{"keys":2}`, false},
		{"team", `anything`, true},
	} {
		if err := Admit(tc.name, []byte(tc.value), stored); (err == nil) != tc.valid {
			t.Errorf("%s=%s: %v", tc.name, tc.value, err)
		}
	}
	if errs := Ignored(stored); errs != nil {
		t.Errorf("valid settings are reported: %v", errs)
	}
	stored["quota/prefix/new"] = []byte(`{"keys":1}`)
	if errs := Ignored(stored); len(errs) != 1 {
		t.Errorf("one quota too many: %v", errs)
	}
}

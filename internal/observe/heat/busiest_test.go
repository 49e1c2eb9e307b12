package heat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestBusiestAtDepth(t *testing.T) {
	// Each directory has a row, which an empty one follows. No node knows the first minute.
	tableOf := func(within string) *pontoonpb.HeatResponse {
		table := &pontoonpb.HeatResponse{Columns: []*pontoonpb.HeatColumn{{ToUnix: 60}, {FromUnix: 60, ToUnix: 120}}}
		for _, dir := range []struct {
			name string
			rate float32
		}{{"/orders/eu/hot/", 50}, {"/orders/eu/old/", 5}, {"/orders/us/", 15}, {"/users/", 20}, {"jobs/a/", 10}} {
			if strings.HasPrefix(dir.name, within) {
				table.Rows = append(table.Rows, &pontoonpb.HeatRow{Start: []byte(dir.name)})
				table.Rows = append(table.Rows, &pontoonpb.HeatRow{Start: []byte(afterPrefix(dir.name))})
				table.Heat = append(table.Heat, -1, dir.rate, -1, 0)
			}
		}
		return table
	}
	for _, tc := range []struct {
		within string
		depth  int
		want   string
	}{
		{"", 0, "/orders/eu/hot/ 50, /users/ 20, /orders/us/ 15, jobs/a/ 10, /orders/eu/old/ 5"},
		{"", 1, "/orders/ 70, /users/ 20, jobs/ 10"},
		{"", 2, "/orders/eu/ 55, /users/ 20, /orders/us/ 15, jobs/a/ 10"},
		{"/orders/", 1, "/orders/eu/ 55, /orders/us/ 15"},
		{"/orders", 1, "/orders/eu/ 55, /orders/us/ 15"},
	} {
		var got []string
		shares := 0.0
		for _, p := range Busiest(tableOf(tc.within), tc.within, tc.depth, 100) {
			got = append(got, fmt.Sprintf("%s %.0f", p.Prefix, p.PerSecond))
			shares += p.Share
		}
		if strings.Join(got, ", ") != tc.want || shares < 0.999 || shares > 1.001 {
			t.Errorf("%+v: got %q, whose shares add up to %v", tc, got, shares)
		}
	}
}

// TestBusiestFoldsUnlisted: a prefix whose load is spread over many directories is not hidden by the limit.
func TestBusiestFoldsUnlisted(t *testing.T) {
	table := &pontoonpb.HeatResponse{Columns: []*pontoonpb.HeatColumn{{ToUnix: 60}}}
	add := func(dir string, rate float32) {
		table.Rows = append(table.Rows, &pontoonpb.HeatRow{Start: []byte(dir)}, &pontoonpb.HeatRow{Start: []byte(afterPrefix(dir))})
		table.Heat = append(table.Heat, rate, 0)
	}
	add("/objects/hot/a/", 30)
	for i := range 100 {
		add(fmt.Sprintf("/objects/hot/d%03d/", i), 7.7)
	}
	add("/uploads/", 200)
	for limit, want := range map[int]string{
		1: "/objects/hot/ 80%",
		2: "/objects/hot/ 80%, /uploads/ 20%",
		5: "/objects/hot/ 77%, /uploads/ 20%, /objects/hot/a/ 3%",
	} {
		var got []string
		for _, p := range Busiest(table, "", 0, limit) {
			got = append(got, fmt.Sprintf("%s %.0f%%", p.Prefix, 100*p.Share))
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("limit %d: got %q, want %s", limit, got, want)
		}
	}
	if all := Busiest(table, "", 0, 102); len(all) != 102 {
		t.Errorf("%d prefixes are listed, although all 102 fit", len(all))
	}
}

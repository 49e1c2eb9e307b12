package usage

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestRates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		for range 17 {
			m.Add("a", Counts{Reads: 1, Writes: 2, Bytes: 3, Rejected: 4})
			time.Sleep(time.Second)
		}
		if got := fmt.Sprintf("%.1f", amounts(m.Rates()["a"])); got != "[1.0 2.0 0.0 0.0 4.0 0.0 0.0]" {
			t.Error(got)
		}
		if time.Sleep(2 * period); len(m.Rates()) > 0 {
			t.Error("an idle user is remembered")
		}
	})
}

// TestTop: a user that floods any one resource comes first, even beside the only user of another.
func TestTop(t *testing.T) {
	for i, flood := range []*pontoonpb.UserUsageRow{
		{Reads: 1e4}, {Writes: 1e4}, {Bytes: 1e8}, {Events: 1e4}, {Rejected: 1e4}, {Watchers: 1e4}, {Connections: 1e4},
	} {
		table := Table{}
		for user := range 20 {
			table.Add(&pontoonpb.UserUsageRow{User: fmt.Sprint(user), Reads: 5, Writes: 5, Bytes: 1e4, Watchers: 60, Connections: 61})
		}
		table.Add(&pontoonpb.UserUsageRow{User: "3", Events: 1, Rejected: 1})
		flood.User = "7"
		table.Add(flood)
		if top := table.Top(2); len(top) != 2 || top[0].User != "7" || top[0].Resource != resources[i] {
			t.Errorf("a flood of %s: %v", resources[i], top)
		}
	}
}

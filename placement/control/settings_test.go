package control

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
)

func TestInvalidFieldsAreIgnored(t *testing.T) {
	stored := `{"replicas":-1,"stepsMax":7,"freeMin":"x","leaderPolicy":9,"paused":{"merge":true,"newer":true}}`
	got, err := SettingsOf(balancer.Settings{Replicas: 5}, []byte(stored), nil)
	if err == nil || got.Replicas != 5 || got.StepsMax != 7 || got.FreeMin != 0 || got.LeaderPolicy != 0 || !got.Paused["merge"] {
		t.Errorf("got %+v, %v", got, err)
	}
}

// TestTableCoversBalancer fails for a field or a scheduler that the settings table lacks.
func TestTableCoversBalancer(t *testing.T) {
	value, err := json.Marshal(balancer.Settings{PreferredZone: "a"}.Effective())
	if err != nil {
		t.Fatal(err)
	}
	if err := setting.Admit(setting.Balance, value, nil); err != nil {
		t.Error(err)
	}
	if !slices.Equal(setting.Schedulers, balancer.Schedulers()) {
		t.Errorf("the table has %v, and the balancer %v", setting.Schedulers, balancer.Schedulers())
	}
}

package recovery

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestSurveyRefusesOldRelease: a node of 0.8.0 would ignore the purge of a deleted tenant's keys.
func TestSurveyRefusesOldRelease(t *testing.T) {
	for _, current := range []bool{true, false} {
		v := &survey{
			reports: map[ids.NodeID]*response{1: {HasMarks: true}, 2: {HasMarks: current}},
			members: map[ids.NodeID]Member{1: {ID: 1}, 2: {ID: 2}},
		}
		err := v.complete(nil)
		if refused := strings.Contains(fmt.Sprint(err), "older than 0.9.0"); refused == current {
			t.Errorf("node 2 is current: %v; got %v", current, err)
		}
	}
}

package backupcmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

// TestSalvageAsksInDoubt: salvage needs consent if, and only if, it lists batches in doubt.
func TestSalvageAsksInDoubt(t *testing.T) {
	for _, tc := range []struct{ doubt, yes, fails bool }{{}, {doubt: true, fails: true}, {doubt: true, yes: true}} {
		var out strings.Builder
		cmd, s, f := &cobra.Command{}, &salvage.Survey{}, &salvageFlags{change: cli.ChangeOptions{Yes: tc.yes}}
		cmd.SetOut(&out)
		cmd.SetIn(strings.NewReader(""))
		if tc.doubt {
			s.InDoubt = []*pontoonpb.BatchInDoubt{{Id: "b1"}}
		}
		err := f.confirm(cmd, s)
		listed, reassured := strings.Contains(out.String(), "b1 has no known outcome"), strings.Contains(out.String(), "nothing that was acknowledged")
		if (err != nil) != tc.fails || listed != tc.doubt || reassured == tc.doubt {
			t.Errorf("%+v: error %v after:\n%s", tc, err, out.String())
		}
	}
}

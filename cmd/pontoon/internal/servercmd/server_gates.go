package servercmd

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

// leaseCheckpointInterval is etcd's, which has no flag for it.
const leaseCheckpointInterval = 5 * time.Minute

// gateOptions are etcd's feature gates, and the flags that stood for them until etcd 3.6.
type gateOptions struct {
	list                string
	checkpoint, persist bool
}

func (g *gateOptions) register(fs *pflag.FlagSet) {
	fs.StringVar(&g.list, "feature-gates", "", "etcd's feature gates, as Name=true,…; LeaseCheckpoint persists the remaining "+
		"TTLs of leases every 5 minutes, so that elections do not restart them; other gates have no effect")
	fs.BoolVar(&g.checkpoint, "experimental-enable-lease-checkpoint", false, "the same as --feature-gates=LeaseCheckpoint=true")
	fs.BoolVar(&g.persist, "experimental-enable-lease-checkpoint-persist", false,
		"the same as --feature-gates=LeaseCheckpointPersist=true; checkpoints are always persisted, as in etcd 3.6")
}

// applyGates applies the feature gates, which take precedence over the older flags. It only warns where etcd
// refuses to start, because earlier releases accepted any value.
func (o *serverOptions) applyGates() (warnings []string) {
	g := &o.gates
	for gate := range strings.SplitSeq(g.list, ",") {
		name, value, _ := strings.Cut(gate, "=")
		on, err := strconv.ParseBool(strings.TrimSpace(value))
		switch name = strings.TrimSpace(name); {
		case strings.TrimSpace(gate) == "":
		case err != nil:
			warnings = append(warnings, fmt.Sprintf("--feature-gates: %q is ignored: expected Name=true or Name=false", gate))
		case name == "LeaseCheckpoint":
			g.checkpoint = on
		case name == "LeaseCheckpointPersist":
			g.persist = on
		default:
			warnings = append(warnings, fmt.Sprintf("--feature-gates: %s has no effect: only the lease checkpoint gates apply to Pontoon", name))
		}
	}
	if g.checkpoint {
		o.cfg.LeaseCheckpointInterval = leaseCheckpointInterval
	} else if g.persist {
		warnings = append(warnings, "LeaseCheckpointPersist has no effect on its own: add --feature-gates=LeaseCheckpoint=true")
	}
	return warnings
}

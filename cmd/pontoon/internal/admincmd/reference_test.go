package admincmd

import (
	"reflect"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
)

// TestSettingsReference fails if a setting that the command knows is missing from the reference, or names no
// field of the balancer's settings.
func TestSettingsReference(t *testing.T) {
	var page golden.Page
	page.Printf("# Cluster settings reference")
	page.Printf("These settings apply to the whole cluster and take effect without a restart. " +
		"[Rebalancing](../operate/rebalancing.md) explains how they interact. " +
		"Settings of a single node are in the [configuration reference](configuration.md).")
	page.Printf("```sh\npontoon balance settings                  # show all\n" +
		"pontoon balance settings repairAfter=10m  # change one\n" +
		"pontoon balance settings repairAfter=     # restore its default\n```")
	page.Table("Setting", "Default", "Range", "Description")
	fields := reflect.TypeFor[balancer.Settings]()
	for _, s := range setting.Fields {
		if _, ok := fields.FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, s.Name) }); !ok {
			t.Errorf("the balancer has no setting %s", s.Name)
		}
		standard := s.FormatDefault()
		if s == setting.Replicas {
			standard = "auto; " + standard + " in clusters from earlier releases"
		}
		page.Row(golden.Code(s.Name), standard, s.Limits(), golden.Prose(s.Help))
	}
	page.Printf("`pontoon balance pause` and `pontoon balance resume` take the names of these schedulers: `%s`.",
		strings.Join(balancer.Schedulers(), "`, `"))
	page.Printf("[Quotas and rate limits](../operate/quotas-and-rate-limits.md) and " +
		"[backup schedules](../operate/point-in-time-recovery.md) are cluster " +
		"settings too, with commands of their own. `pontoon cluster settings` shows all of them as they are stored.")
	page.Printf("The server rejects invalid values. It ignores any that an earlier release stored, and status reports `setting-invalid`.")
	page.Printf("## Stored records")
	page.Printf("A name that ends with a slash is a prefix, and the first match applies. Settings of other names need the root role, " +
		"and are not restored. With auth enabled, lowering a replication factor below three needs the root role too.")
	page.Table("Name", "The cluster stores", "Read by", "Changed by", "Saved in")
	roles := map[setting.Role]string{setting.Viewer: "viewer", setting.Operator: "operator", setting.Root: "root", setting.Nobody: "-"}
	copies := map[setting.Backup]string{
		setting.NotSaved: "-", setting.InForcedCopy: "-", setting.InBackups: "backups", setting.InAllCopies: "backups and snapshots",
	}
	for _, r := range setting.Records {
		page.Row(golden.Code(r.Name), r.Holds, roles[r.Read], roles[r.Change], copies[r.Backup])
	}
	page.Check(t, "settings.md")
}

package setting

import "github.com/pontoon-kv/pontoon/placement/rule"

// Portable returns the settings that snapshot files carry: quotas and placement rules. They describe the data and its
// tenants, so they apply in whichever cluster restores the file.
func Portable(all map[string][]byte) map[string][]byte {
	portable := map[string][]byte{}
	for name, value := range all {
		if len(value) > 0 && (isQuota(name, value) || rule.IsSetting(name)) {
			portable[name] = value
		}
	}
	return portable
}

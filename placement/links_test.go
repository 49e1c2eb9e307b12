package placement

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestLinksStayInThePlacementGroup: the links have keys, so no reader of the settings gets them.
func TestLinksStayInThePlacementGroup(t *testing.T) {
	k := catalog.New(catalog.Bootstrap{})
	for _, name := range []string{setting.Links, setting.Staging} {
		record := &pontoonpb.SettingRecord{Name: name, Value: []byte("{}")}
		k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{PutSetting: record}})
	}
	got := queryCatalog(k, &pontoonpb.BookQuery{Settings: true}).GetSettings()
	if len(got) != 1 || got[0].Name != setting.Staging {
		t.Errorf("got the settings %v, want only %s", got, setting.Staging)
	}
}

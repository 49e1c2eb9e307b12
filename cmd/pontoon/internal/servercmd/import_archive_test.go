package servercmd

import (
	"fmt"
	"strings"
	"testing"
)

func TestServerRestorePoint(t *testing.T) {
	for env, want := range map[string]string{
		"PONTOON_IMPORT_AT=2026-12-18T21:30:00Z":                 "<nil>",
		"PONTOON_IMPORT_AT=21:30":                                "invalid --import-at",
		"PONTOON_IMPORT_AT=2h":                                   "invalid --import-at",
		"PONTOON_IMPORT_REVISION=-1":                             "invalid --import-revision",
		"PONTOON_IMPORT_AT=2026-12-18 PONTOON_IMPORT_REVISION=5": "--import-at and --import-revision",
	} {
		o, _, err := newServerOptions().resolve(append(strings.Fields(env), "PONTOON_IMPORT=s3://unused"))
		if err != nil {
			t.Fatal(err)
		}
		if err := o.imports.checkFlags(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", env, err, want)
		}
	}
}

package api

import (
	"testing"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
)

func TestFlowIgnoresNamespace(t *testing.T) {
	svc := &Services{guard: guard.New(guard.Config{Store: guardtest.New(t).Node()})}
	defer svc.guard.Close()
	blue, key := namespace.Prefix("/blue/"), []byte("/registry/pods/a")
	if got, want := svc.flowOf(blue.Bind(t.Context(), nil), blue.Key(key)), svc.flowOf(t.Context(), key); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

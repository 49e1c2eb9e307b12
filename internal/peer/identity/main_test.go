package identity_test

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/multiraft/transport/gate"
)

func TestMain(m *testing.M) {
	identity.Wrap = func(net identity.Transport, g *identity.Guard) identity.Transport { return gate.Wrap(net, g) }
	m.Run()
}

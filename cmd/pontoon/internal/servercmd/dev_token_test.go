package servercmd

import (
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// TestDevGetsNoAdvice: a node knows by its token that it belongs to a development cluster.
func TestDevGetsNoAdvice(t *testing.T) {
	cfg, err := devNode(&devOptions{nodes: 1}, t.TempDir(), 0, &devLayout{PeerPorts: []int{0}})
	if err != nil {
		t.Fatal(err)
	}
	defer closeAll(&cfg)
	if cfg.InitialClusterToken != node.DevToken {
		t.Errorf("the token is %q", cfg.InitialClusterToken)
	}
}

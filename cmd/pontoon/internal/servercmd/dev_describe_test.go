package servercmd

import (
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// TestDevPeerPort: the peer port follows from the client port, unless it is taken.
func TestDevPeerPort(t *testing.T) {
	for attempt := 0; ; attempt++ {
		taken, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		want := portOf(taken)
		peerPort := func() int {
			layout := devLayout{PeerPorts: []int{0}}
			cfg, err := devNode(&devOptions{nodes: 1, clientPort: uint16(want - devPeerOffset)}, t.TempDir(), 0, &layout)
			if err != nil {
				return 0
			}
			node.CloseListeners(append(cfg.PeerListeners, cfg.ClientListeners...))
			return layout.PeerPorts[0]
		}
		other := peerPort()
		_ = taken.Close()
		if got := peerPort(); got == want && other != 0 && other != want {
			return
		} else if attempt == 10 { // other processes may take either port
			t.Fatalf("the peer port is %d, expected %d; while that was taken, %d", got, want, other)
		}
	}
}

func TestDevPrintsJoinCommand(t *testing.T) {
	if testing.Short() {
		t.Skip("whole clusters; not with -short")
	}
	r := startDev(t, &devOptions{nodes: 1, dataDir: t.TempDir(), splits: [][]byte{[]byte("m")}})
	defer r.Stop(t)
	out := r.Out.String()
	peer := regexp.MustCompile(`(?m)^n1 +\S+ +(\S+)`).FindStringSubmatch(out)[1]
	for _, want := range []string{"1 node, 4 ranges (2 for keys)", fmt.Sprintf("pontoon server --name n2 --join %s ", peer)} {
		if !strings.Contains(out, want) {
			t.Errorf("expected %q in\n%s", want, out)
		}
	}
	_, command, _ := strings.Cut(out, "pontoon server")
	command, _, _ = strings.Cut(command, "\nData:")
	o := newServerOptions()
	err := o.flags.Parse(strings.Fields(strings.NewReplacer(`"$(mktemp -d)"`, t.TempDir(), `\`, "").Replace(command)))
	if err == nil {
		_, _, err = o.resolve(nil)
	}
	if err != nil {
		t.Errorf("pontoon server%s: %v", command, err)
	}
}

package admincmd

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newMemoryCommand() *cobra.Command {
	return cli.NewView(&cobra.Command{
		Use:   "memory",
		Short: "Show request memory usage by node",
		Long: `Show how much of each node's --memory-limit is in use by each request class, which list requests hold or
are waiting for the most memory, and which clients have unread responses.`,
		Example: `  pontoon debug memory
  pontoon debug memory --watch
  pontoon debug memory -o wide         # include idle request classes`,
	}, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		resp, err := a.Memory(ctx, &pontoonpb.MemoryRequest{})
		if err != nil {
			return nil, err
		}
		_ = a.LearnNames(ctx)
		return newMemoryView(a, resp), nil
	})
}

// memoryView is the output of memory.
type memoryView struct {
	Nodes []nodeMemory `json:"nodes"`
	cli.Partial
}

type nodeMemory struct {
	Node    string         `json:"node"`
	Limit   int64          `json:"limitBytes"` // of all classes together; 0: none
	Held    int64          `json:"heldBytes"`
	Classes []memoryClass  `json:"classes"`
	Lists   []memoryFlow   `json:"lists"`
	Clients []memoryClient `json:"clients"` // clients that have unsent responses
}

type memoryClass struct {
	Name    string `json:"name"`
	Held    int64  `json:"heldBytes"`
	Most    int64  `json:"mostBytes"`
	Waiting int64  `json:"waiting"`
	Refused int64  `json:"refused"`
}

type memoryFlow struct {
	Client  string  `json:"client"`
	Prefix  string  `json:"prefix"`
	Held    int64   `json:"heldBytes"`
	Waiting int64   `json:"waiting"`
	Waited  float64 `json:"waitedSeconds"`
}

type memoryClient struct {
	Address string  `json:"address"`
	Unsent  int64   `json:"unsentBytes"`
	Stalled float64 `json:"stalledSeconds"`
}

func newMemoryView(a *cli.Conn, resp *pontoonpb.MemoryResponse) *memoryView {
	v := &memoryView{Nodes: []nodeMemory{}, Errors: resp.Errors}
	for _, n := range resp.Nodes {
		m := nodeMemory{
			Node: a.NodeName(n.Node), Limit: n.Limit, Classes: []memoryClass{}, Lists: []memoryFlow{},
			Clients: []memoryClient{},
		}
		for _, c := range n.Classes {
			m.Held += c.Granted
			m.Classes = append(m.Classes, memoryClass{c.Name, c.Granted, c.Most, c.Waiting, c.Refused})
		}
		for _, l := range n.Lists {
			m.Lists = append(m.Lists, memoryFlow{
				l.Client, string(l.Prefix), l.Granted, l.Waiting,
				(time.Duration(l.WaitedMs) * time.Millisecond).Seconds(),
			})
		}
		for _, c := range n.Clients {
			m.Clients = append(m.Clients,
				memoryClient{c.Address, c.Unsent, (time.Duration(c.StalledMs) * time.Millisecond).Seconds()})
		}
		v.Nodes = append(v.Nodes, m)
	}
	return v
}

func (v *memoryView) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"NODE", "CLASS", "HELD", "LIMIT", "WAITING", "REJECTED"})
	for _, n := range v.Nodes {
		t.Row(n.Node, "all", humanize.Bytes(uint64(n.Held)), limitText(n.Limit), "", "")
		for _, c := range n.Classes {
			if wide || c.Held+c.Waiting+c.Refused > 0 {
				t.Row(n.Node, c.Name, humanize.Bytes(uint64(c.Held)), limitText(c.Most), c.Waiting, c.Refused)
			}
		}
	}
	if err := t.End(); err != nil {
		return err
	}
	return v.printHolders(w, wide)
}

func (v *memoryView) printHolders(w io.Writer, wide bool) error {
	lists := term.NewTable(w, wide, []string{"NODE", "LISTING CLIENT", "PREFIX", "HELD", "WAITING", "WAITED"})
	clients := term.NewTable(w, wide, []string{"NODE", "CLIENT", "UNREAD", "SINCE"})
	haveLists, haveClients := false, false
	for _, n := range v.Nodes {
		for _, l := range n.Lists {
			haveLists = true
			lists.Row(
				n.Node, cli.OrNone(l.Client), fmt.Sprintf("%q", l.Prefix), humanize.Bytes(uint64(l.Held)), l.Waiting,
				humanize.Duration(seconds(l.Waited)))
		}
		for _, c := range n.Clients {
			haveClients = true
			clients.Row(n.Node, c.Address, humanize.Bytes(uint64(c.Unsent)), humanize.Duration(seconds(c.Stalled)))
		}
	}
	for _, t := range []struct {
		*term.Table
		have bool
	}{{lists, haveLists}, {clients, haveClients}} {
		if !t.have {
			continue
		}
		fmt.Fprintln(w)
		if err := t.End(); err != nil {
			return err
		}
	}
	return nil
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// limitText prints a limit. 0 means that there is none.
func limitText(n int64) string {
	if n == 0 {
		return "-"
	}
	return humanize.Bytes(uint64(n))
}

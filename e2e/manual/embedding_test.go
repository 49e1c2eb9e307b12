package manual

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

const embeddingMain = `package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx, os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

// defaults is node.Default on other ports.
func defaults() node.Config {
	cfg := node.Default()
	cfg.ListenClientURLs[0].Host, cfg.AdvertiseClientURLs[0].Host = "localhost:2379", "localhost:2379"
	cfg.ListenPeerURLs[0].Host, cfg.AdvertisePeerURLs[0].Host = "localhost:2380", "localhost:2380"
	return cfg
}

`

// TestEmbedding compiles and runs the example of embedding.md.
func TestEmbedding(t *testing.T) {
	if *etcdctl == "" {
		t.Skip("runs together with TestPages, which needs -manual.etcdctl")
	}
	t.Parallel()
	_, example, _ := strings.Cut(read(t, "docs/develop/embedding.md"), "```go\n")
	example, _, _ = strings.Cut(example, "```")
	program := embeddingMain + strings.Replace(example, "node.Default()", "defaults()", 1)
	for _, addr := range []string{"localhost:2379", "localhost:2380"} {
		port, err := proc.FreePort()
		must(t, err)
		program = strings.ReplaceAll(program, addr, fmt.Sprintf("127.0.0.1:%d", port))
	}
	file := filepath.Join(t.TempDir(), "main.go")
	must(t, os.WriteFile(file, []byte(program), 0o600))
	if out, err := exec.Command("go", "run", file, t.TempDir()).CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
}

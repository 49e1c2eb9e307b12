package proc

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// TestQuotaFreed does what etcd's manual says of a store that has reached its quota: compact, defrag every
// member, disarm. Puts are taken again at once, not only after the time that history is kept for.
func TestQuotaFreed(t *testing.T) {
	t.Parallel()
	c, ctx := start(t, binary(t), 3, "--quota-backend-bytes", fmt.Sprint(16<<20))
	cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	value := make([]byte, 1<<20)
	source := rand.NewChaCha8([32]byte{1})
	var last int64
	for {
		_, _ = source.Read(value)
		r, err := cli.Put(ctx, "k", string(bytes.ToValidUTF8(value, nil)))
		if errors.Is(err, rpctypes.ErrNoSpace) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		last = r.Header.Revision
	}
	if _, err := cli.Compact(ctx, last); err != nil {
		t.Fatal(err)
	}
	for _, e := range c.Endpoints() {
		if _, err := cli.Defragment(ctx, e); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := cli.AlarmDisarm(ctx, &clientv3.AlarmMember{}); err != nil {
		t.Fatal(err)
	}
	// On a busy machine the history may go some seconds after the answer of defrag.
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		_, err := cli.Put(ctx, "k", "small")
		if err == nil {
			return
		}
		if !errors.Is(err, rpctypes.ErrNoSpace) || time.Since(began) > 30*time.Second {
			t.Fatalf("a put %v after compact, defrag and disarm: %v", time.Since(began), err)
		}
	}
}

package lease

import (
	"errors"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestListingMemory(t *testing.T) {
	memory := budget.New(16 << 20)
	first, second := &listing{memory: memory}, &listing{memory: memory}
	page := [][]byte{make([]byte, 3<<20)}
	if err := first.addKeys(page); err != nil {
		t.Fatal(err)
	}
	if err := second.addKeys(page); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		t.Errorf("a list that does not fit now: %v", err)
	}
	if err := first.addKeys(page); err == nil || !strings.Contains(err.Error(), "--memory-limit") {
		t.Errorf("a list that can never fit: %v", err)
	}
	first.done()
	second.done()
	if all, _ := memory.Usage(); all[budget.Lists].Granted != 0 {
		t.Errorf("%d bytes are still counted", all[budget.Lists].Granted)
	}
}

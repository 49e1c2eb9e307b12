package archive

import (
	"context"
	"errors"
	"io"
	"testing"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// readOnly is a store that rejects a Put before it reads the first byte.
type readOnly struct{ store.Store }

func (readOnly) Put(context.Context, string, io.Reader) error { return errStore }

func newIdentity(t testing.TB) *age.HybridIdentity {
	t.Helper()
	id, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// TestWriteFailsAtFirstByte covers an encoder that fails to start: age writes its header immediately.
func TestWriteFailsAtFirstByte(t *testing.T) {
	w, a, _ := quiet(t)
	w.put("a", "1", 0)
	_, err := New(readOnly{a.store}).write(t.Context(), w, zap.NewNop(), &pontoonpb.BackupWrite{
		Start: ids.UserSpace.Start, End: ids.UserSpace.End, Floor: 1, To: int64(w.at),
		Recipients: []string{newIdentity(t).Recipient().String()},
	})
	if !errors.Is(err, errStore) {
		t.Errorf("got %v, want the store's error", err)
	}
}

func TestMixedRecipientsAreRejected(t *testing.T) {
	//lint:ignore SA1019 Classic keys are still supported.
	classic, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	keys := []string{classic.Recipient().String(), newIdentity(t).Recipient().String()}
	if _, err := ParseRecipients(keys); err == nil {
		t.Error("a classic and a post-quantum key were accepted together")
	}
	if _, err := ParseRecipients(keys[1:]); err != nil {
		t.Error(err)
	}
}

package auth

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// TestReservations: they outlast other changes and a restart, and their number is limited.
func TestReservations(t *testing.T) {
	s := newTenantState(t)
	revision := s.Revision()
	reserve := func(id uint64) error {
		return applyAs(t, s.State, "TenantReserve", &pontoonpb.TenantReservation{Id: id, Prefix: []byte("blue/")}, nil)
	}
	for id := range uint64(reservationsMax) {
		s.want("", reserve(id+1))
	}
	s.want("are being created", reserve(reservationsMax+1))
	s.must("TenantRelease", &pontoonpb.TenantReservation{Id: 1}, nil)
	s.want("", reserve(reservationsMax+1))
	if s.Revision() != revision {
		t.Errorf("the auth revision has changed from %d to %d", revision, s.Revision())
	}

	s.create("green", "")
	restarted := NewState()
	for _, r := range s.Records() {
		value, err := proto.Marshal(r.Value)
		s.want("", errors.Join(err, restarted.Load(r.Key, value)))
	}
	c := (*Copy)(nil).With(restarted.Since(0, false))
	if !c.Reserved([]byte("blue/k")) || c.Reserved([]byte("blue")) {
		t.Error("exactly the keys with the prefix should be reserved")
	}
}

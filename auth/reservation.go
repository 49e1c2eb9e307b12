package auth

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A new tenant needs an empty prefix, but counting the keys and adding the tenant are separate steps. A reservation keeps
// the writes that expect no tenant (package binding) out from before the first until the second:
//
//	TenantReserve ─► the fence rises ─► choose a start, count the keys ─► TenantAdd or TenantRelease
//
// Such a write either precedes the start, and is counted, or is checked again and rejected. Releasing a reservation is
// always safe, because its TenantAdd then fails. So the placement leader releases those that a crash has left behind.

// reservationsMax must be the same on all replicas, like sizeMax.
const reservationsMax = 1024

func (s *State) tenantReserve(r *pontoonpb.TenantReservation) (*edit, error) {
	if err := s.checkPrefix(r.GetPrefix()); err != nil {
		return nil, err
	}
	if len(s.Reservations()) >= reservationsMax {
		return nil, status.Errorf(codes.ResourceExhausted, "pontoon: %d tenants are being created: try again later", reservationsMax)
	}
	e := s.setReservations(append(slices.Clip(s.Reservations()), r), r)
	e.takes = true
	return e, nil
}

func (s *State) tenantRelease(r *pontoonpb.TenantReservation) (*edit, error) {
	rest, found := s.reservationsWithout(r.GetId())
	if !found {
		return nil, nil
	}
	return s.setReservations(rest, r), nil
}

// setReservations keeps the auth revision, because no user or role changes, and backups omit reservations.
func (s *State) setReservations(all []*pontoonpb.TenantReservation, changed *pontoonpb.TenantReservation) *edit {
	return &edit{
		names: []string{quoteKey(changed.GetPrefix())},
		state: func(next *pontoonpb.AuthState) {
			next.Reservations = all
			next.Revision = s.Revision()
		},
	}
}

// useReservation extends the edit that adds a tenant, so that it ends the reservation of its start.
func (s *State) useReservation(e *edit, start *pontoonpb.TenantStart) error {
	if start.GetReservation() == 0 { // the start was chosen before the upgrade from 0.9.0 was finished
		return nil
	}
	rest, found := s.reservationsWithout(start.Reservation)
	if !found {
		return tenancy.ErrStaleStart
	}
	e.state = func(next *pontoonpb.AuthState) { next.Reservations = rest }
	return nil
}

func (s *State) reservationsWithout(id uint64) (rest []*pontoonpb.TenantReservation, found bool) {
	all := s.Reservations()
	rest = slices.DeleteFunc(slices.Clone(all), func(r *pontoonpb.TenantReservation) bool { return r.Id == id })
	return rest, len(rest) < len(all)
}

// Reservations returns the reservations, oldest first. They must not be modified.
func (s *State) Reservations() []*pontoonpb.TenantReservation { return s.state.GetReservations() }

// Reserved reports whether a key has no tenant yet, but is about to get one.
func (c *Copy) Reserved(key []byte) bool {
	if c == nil {
		return false
	}
	covers := func(r *pontoonpb.TenantReservation) bool { return bytes.HasPrefix(key, r.Prefix) }
	return slices.ContainsFunc(c.state.GetReservations(), covers) && c.TenantOfKey(key) == nil
}

package placement

import (
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// authAnswer adds the answer to a change of users and roles to a reply. A refusal is such an answer: it tells
// of earlier changes, which must hold everywhere by then, too.
func authAnswer(m *pontoonpb.PlacementReply, r *catalog.Result) (err error) {
	m.AuthError, m.AuthState = wire.ErrorToProto(r.Err), r.AuthVersion
	if r.AuthResponse != nil {
		m.AuthResponse, err = proto.Marshal(r.AuthResponse)
	}
	return err
}

// authBytesMax bounds the users and roles of one answer, because it has to fit into a message between nodes.
const authBytesMax = 8 << 20

// authSince returns what has changed since the version of a query. What is too large for one answer comes in
// parts, which together are the whole state.
func authSince(s *auth.State, q *pontoonpb.BookQuery) *pontoonpb.AuthDelta {
	d := s.Since(q.GetAuthSince(), q.GetAuthHave())
	if q.GetAuthFrom() == 0 && proto.Size(d) <= authBytesMax {
		return d
	}
	all := s.Since(0, false)
	part := &pontoonpb.AuthDelta{Whole: true, State: all.GetState(), DeletedNames: all.GetDeletedNames()}
	from, size := q.GetAuthFrom(), 0
	more := func(i int, m proto.Message) bool {
		at := uint64(i)
		if at < from || part.Next != 0 {
			return false
		}
		if size > authBytesMax {
			part.Next = at
			return false
		}
		size += proto.Size(m)
		return true
	}
	for i, u := range all.GetUsers() {
		if more(i, u) {
			part.Users = append(part.Users, u)
		}
	}
	for i, r := range all.GetRoles() {
		if more(len(all.GetUsers())+i, r) {
			part.Roles = append(part.Roles, r)
		}
	}
	for i, t := range all.GetTenants() {
		if more(len(all.GetUsers())+len(all.GetRoles())+i, t) {
			part.Tenants = append(part.Tenants, t)
		}
	}
	others := len(all.GetUsers()) + len(all.GetRoles()) + len(all.GetTenants())
	for i, r := range all.GetRetired() {
		if more(others+i, r) {
			part.Retired = append(part.Retired, r)
		}
	}
	return part
}

// reservedPrefixTTL is how long the creation of a tenant may reserve its prefix. A slower one starts over.
const reservedPrefixTTL = 30 * time.Second

// releasePrefixesLocked returns the commands that release the reservations of tenants whose creation was interrupted. A new
// placement leader restarts their TTLs.
func (s *Service) releasePrefixesLocked(now time.Duration) (commands []*pontoonpb.PlacementCommand) {
	reservations := s.mu.catalog.Auth().Reservations()
	if !s.mu.leading || len(reservations) == 0 {
		s.mu.expiries.prefixes = nil
		return nil
	}
	expiry := make(map[uint64]time.Duration, len(reservations))
	for _, r := range reservations {
		due, known := s.mu.expiries.prefixes[r.Id]
		if known && now < due {
			expiry[r.Id] = due
			continue
		}
		expiry[r.Id] = now + reservedPrefixTTL // also repeats a release that is lost
		if !known {
			continue
		}
		request, err := proto.Marshal(r)
		if err != nil {
			s.log.Error("failed to encode the reservation of a tenant's prefix", zap.Error(err))
			continue
		}
		release := &pontoonpb.AuthCommand{Caller: &pontoonpb.AuthCaller{Internal: true}, Method: "TenantRelease", Request: request}
		commands = append(commands, &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Auth{Auth: release}})
	}
	s.mu.expiries.prefixes = expiry
	return commands
}

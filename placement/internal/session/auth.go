package session

import (
	"slices"

	"github.com/pontoon-kv/pontoon/placement/sequencer"
)

// OnAuth sets a function that the driver calls when there is a newer version of users and roles. It must not
// block. Call OnAuth before Start.
func (s *Session) OnAuth(f func(version uint64)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.onAuth = f
}

func (s *Session) authLocked() (version uint64, tell func(uint64)) {
	version = s.mu.x.Fresh().AuthVersion
	if version <= s.mu.toldAuth || s.mu.onAuth == nil {
		return version, nil
	}
	s.mu.toldAuth = version
	return version, s.mu.onAuth
}

// AuthBar returns the least version of users and roles that may authorize a request to the sequencer.
func (s *Session) AuthBar() uint64 { return s.authBar.Load() }

// PromiseAuth tells the sequencer that this node no longer authorizes requests with a version of users and roles below
// the given one.
func (s *Session) PromiseAuth(version uint64) {
	var follows []authNotice
	s.mu.Lock()
	s.mu.x.PromiseAuth(version)
	s.mu.promised = max(s.mu.promised, version)
	s.mu.notices = slices.DeleteFunc(s.mu.notices, func(n authNotice) bool {
		if n.version <= version {
			follows = append(follows, n)
		}
		return n.version <= version
	})
	s.publishLocked()
	s.drive()
	for _, n := range follows {
		n.reply(nil, nil)
	}
}

// authNotice is a call of AwaitPromise that waits for this node to adopt a version of users and roles.
type authNotice struct {
	version uint64
	reply   func([]byte, error)
}

// noticesMax limits the waiting calls of AwaitPromise.
const noticesMax = 1024

// AwaitPromise calls reply once this node has adopted a version of users and roles (see PromiseAuth). It replies at
// once if the Session is closed or too many calls wait, and with an error if it is closed meanwhile.
func (s *Session) AwaitPromise(version uint64, reply func([]byte, error)) {
	s.mu.Lock()
	waits := s.mu.promised < version && !s.mu.closed && len(s.mu.notices) < noticesMax
	if waits {
		s.mu.notices = append(s.mu.notices, authNotice{version, reply})
	}
	s.mu.Unlock()
	if !waits {
		reply(nil, nil)
	}
}

// SettingsVersion identifies the newest settings that the sequencer has announced. A version alone would not, because a
// cluster that was rolled back reuses version numbers.
type SettingsVersion struct{ Session, Version uint64 }

// SettingsVersion returns the announced version. ok is false if the node may be missing announcements.
func (s *Session) SettingsVersion() (v SettingsVersion, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, _, ready := s.mu.x.Session()
	return SettingsVersion{n, s.mu.x.Fresh().SettingsVersion}, ready && s.servedLocked()
}

// Fresh returns the cluster-wide values of the newest response.
func (s *Session) Fresh() sequencer.Fresh {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.x.Fresh()
}

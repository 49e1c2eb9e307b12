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

// AuthBar returns the least version of users and roles by which a request may be permitted, as far as this
// node knows.
func (s *Session) AuthBar() uint64 { return s.authBar.Load() }

// PromiseAuth says that this node permits nothing any more by a version of users and roles below the given
// one. The sequencer is told at once.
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

// authNotice asks a node to say when it permits nothing any more by a version below the given one.
type authNotice struct {
	version uint64
	reply   func([]byte, error)
}

// noticesMax bounds the notices that a node has not answered.
const noticesMax = 1024

// AwaitPromise calls reply once PromiseAuth has reached a version. It replies at once if the Session is closed or too
// many calls wait, and with an error if it is closed meanwhile.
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

// Fresh returns the cluster-wide values of the newest response.
func (s *Session) Fresh() sequencer.Fresh {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.x.Fresh()
}

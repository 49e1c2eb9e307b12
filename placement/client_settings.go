package placement

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/placement/internal/session"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// SettingsUnder returns a CurrentSettings that reads only the settings whose names have one of the prefixes.
func (c *Client) SettingsUnder(prefixes ...string) func(context.Context) (map[string][]byte, error) {
	return func(ctx context.Context) (map[string][]byte, error) {
		return decodeSettings(c.queryCurrent(ctx, &pontoonpb.BookQuery{Settings: true, SettingsPrefixes: prefixes}))
	}
}

// FollowSettings returns a StaleSettings for periodic work, which reads only the settings whose names have one of the
// prefixes. It keeps a copy, so it sends nothing while the settings are unchanged. It learns of a change with the node's
// next exchange. Callers must not modify the result.
func (c *Client) FollowSettings(prefixes ...string) func(context.Context) (map[string][]byte, error) {
	return (&settingsFollower{prefixes: prefixes, announced: c.session.SettingsVersion, query: c.query}).read
}

// settingsFollower uses its copy only while the sequencer announces exactly the copy's version, in the session in which
// the copy was fetched. So it fetches again if the response came from a lagging replica, or from a release that sends
// no version, and on every read while the node has no session.
type settingsFollower struct {
	prefixes  []string
	announced func() (_ session.SettingsVersion, ok bool)
	query     func(context.Context, *pontoonpb.BookQuery) (*pontoonpb.PlacementReply, error)
	last      atomic.Pointer[settingsCopy]
}

type settingsCopy struct {
	version  session.SettingsVersion
	settings map[string][]byte
}

func (f *settingsFollower) read(ctx context.Context) (map[string][]byte, error) {
	announced, ok := f.announced()
	if last := f.last.Load(); ok && last != nil && last.version == announced {
		return last.settings, nil
	}
	r, err := f.query(ctx, &pontoonpb.BookQuery{Settings: true, SettingsPrefixes: f.prefixes})
	if err != nil {
		return nil, err
	}
	settings, _ := decodeSettings(r, nil)
	fetched := &settingsCopy{
		version:  session.SettingsVersion{Session: announced.Session, Version: r.GetSettingsVersion()},
		settings: settings,
	}
	if ok { // otherwise the response may precede the session
		f.last.Store(fetched)
	}
	return fetched.settings, nil
}

// selectsSetting reports whether a query with these prefixes asks for a setting. One without any asks for all.
func selectsSetting(prefixes []string, name string) bool {
	return len(prefixes) == 0 || slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

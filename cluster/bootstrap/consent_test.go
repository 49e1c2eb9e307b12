package bootstrap

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// tokenRequired returns a Consent.TokenRequired with a fixed result.
func tokenRequired(required bool, err error) func(context.Context) (bool, error) {
	return func(context.Context) (bool, error) { return required, err }
}

func TestConsent(t *testing.T) {
	const (
		stranger = "http://10.0.0.9:2380"
		added    = "http://10.0.0.2:2380"
	)
	for name, tc := range map[string]struct {
		own, offered, url string
		auth, probe       bool
		authErr           error
		want              codes.Code
	}{
		"equal tokens":            {own: "a", offered: "a", url: stranger, auth: true},
		"different tokens":        {own: "a", offered: "b", url: stranger, want: refusalCode},
		"default tokens":          {own: DefaultToken, offered: DefaultToken, url: stranger},
		"only the member's":       {own: "a", offered: DefaultToken, url: stranger},
		"only the node's":         {own: DefaultToken, offered: "b", url: stranger},
		"auth, default tokens":    {own: DefaultToken, offered: DefaultToken, url: stranger, auth: true, want: refusalCode},
		"auth, only the member's": {own: "a", offered: DefaultToken, url: stranger, auth: true, want: refusalCode},
		"auth, only the node's":   {own: DefaultToken, offered: "b", url: stranger, auth: true, want: refusalCode},
		"auth is unknown":         {own: "a", offered: DefaultToken, url: stranger, authErr: errors.New("no quorum"), want: codes.Unavailable},
		"member add":              {own: "a", offered: "b", url: added, auth: true},
		"probe":                   {own: "a", offered: "b", url: stranger, auth: true, probe: true, want: codes.NotFound},
		"auth, earlier release":   {own: "a", url: stranger, auth: true, want: refusalCode},
	} {
		members := &memoryList{nodes: []placement.NodeInfo{{ID: 2, PeerURLs: []string{added}}}}
		s := &JoinService{Members: members, Add: members.add, Consent: Consent{
			Token: tc.own, TokenRequired: tokenRequired(tc.auth, tc.authErr),
		}}
		_, err := s.Admit(t.Context(), &pontoonpb.IntroduceRequest{Name: "new", PeerUrls: []string{tc.url}, Add: !tc.probe, Token: tc.offered})
		if status.Code(err) != tc.want {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
		if err != nil && len(members.nodes) > 1 {
			t.Errorf("%s: the node was added", name)
		}
		if tc.want == refusalCode {
			wantError(t, err, "etcdctl member add new --peer-urls="+tc.url)
		}
	}
}

// TestRefusedJoin: the first address refuses the node, and the second one responds with first, and later with then.
func TestRefusedJoin(t *testing.T) {
	refused := rejection.Response(refusal(&pontoonpb.IntroduceRequest{}, "cause", "remedy"))
	down := errors.New("connection refused")
	for name, tc := range map[string]struct {
		first, then  error
		joins, waits bool
	}{
		"consents":       {joins: true},
		"restarts":       {first: down, joins: true, waits: true},
		"refuses too":    {first: refused},
		"has no cluster": {first: ErrNoCluster},
		"stays down":     {first: down, then: down, waits: true},
	} {
		for _, sameForAll := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				began, refusals := time.Now(), 0
				c := &Config{Join: []string{"a:2380", "b:2380"}, SameForAll: sameForAll, Logger: zap.NewNop()}
				c.Dialer.Override = func(_ context.Context, addr string, _ *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
					if addr == c.Join[0] {
						refusals++
						return nil, refused
					}
					if time.Since(began) < refusalGrace/2 {
						return &pontoonpb.Introduction{}, tc.first
					}
					return &pontoonpb.Introduction{}, tc.then
				}
				_, err := Join(t.Context(), c)
				if !tc.joins {
					wantError(t, err, "join refused")
				} else if err != nil {
					t.Errorf("%s: %v", name, err)
				}
				if took := time.Since(began); refusals != 1 || (took > 0) != tc.waits || took > 2*refusalGrace {
					t.Errorf("%s: %d refusals in %v", name, refusals, took)
				}
			})
		}
	}
}

package records

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

func TestRetentionSet(t *testing.T) {
	s, l := newService()
	for _, tc := range []struct {
		req          *pontoonpb.RetentionSetRequest
		stored, says string
	}{
		{&pontoonpb.RetentionSetRequest{PeriodMs: 3_600_000, Preview: true}, "", "Retention: default -> 1h"},
		{&pontoonpb.RetentionSetRequest{PeriodMs: 1000}, `{"period":1000000000}`, "Retention: default -> 1s"},
		{&pontoonpb.RetentionSetRequest{Revisions: 1000}, `{"revisions":1000}`, "Retention: 1s -> 1,000 revisions"},
		{&pontoonpb.RetentionSetRequest{Off: true}, `{}`, "Retention: 1,000 revisions -> off"},
		{&pontoonpb.RetentionSetRequest{Off: true}, `{}`, "The retention is off already."},
		{&pontoonpb.RetentionSetRequest{UseFlags: true}, "", "Retention: off -> default"},
	} {
		resp, err := s.RetentionSet(t.Context(), root, tc.req)
		if got := string(l.settings[setting.Retention]); err != nil || got != tc.stored || resp.Effects.Lines[0] != tc.says {
			t.Errorf("%v: stored %q: %v, %v", tc.req, got, resp, err)
		}
	}
}

func TestRetentionIsRefused(t *testing.T) {
	s, l := newService()
	for _, r := range []*pontoonpb.RetentionSetRequest{
		{}, {PeriodMs: 999}, {PeriodMs: -1000}, {PeriodMs: 1 << 62}, {Revisions: -1}, {PeriodMs: 1000, Revisions: 1}, {Off: true, UseFlags: true},
	} {
		expect(t, fmt.Sprint(r), errorOf(s.RetentionSet(t.Context(), root, r)), codes.InvalidArgument)
	}
	for _, value := range []string{"1h", `{"period":1}`, `{"revisions":-1}`, `{"period":1000000000,"revisions":1}`, `{"revision":1}`} {
		if setting.Check(setting.Retention, []byte(value)) == nil {
			t.Errorf("%s can be stored", value)
		}
	}
	l.old = true
	preview := &pontoonpb.RetentionSetRequest{Off: true, Preview: true}
	expect(t, "during an upgrade", errorOf(s.RetentionSet(t.Context(), root, preview)), codes.FailedPrecondition)
	if len(l.settings) > 0 {
		t.Errorf("they have stored %q", l.settings)
	}
}

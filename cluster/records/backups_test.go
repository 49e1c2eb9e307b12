package records

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

// TestBackupStatusIsThatOfItsRequest: a scheduled backup may follow a long requested one before its caller polls again.
func TestBackupStatusIsThatOfItsRequest(t *testing.T) {
	const done, failed = pontoonpb.BackupStatusResponse_DONE, pontoonpb.BackupStatusResponse_FAILED
	for _, tc := range []struct {
		status   string
		state    pontoonpb.BackupStatusResponse_State
		revision int64
	}{
		{`"requestResult":{"revision":5},"last":{"revision":9,"base":5}`, done, 5},
		{`"requestResult":{"revision":5},"last":{"revision":5},"error":"a later failure"`, done, 5},
		{`"requestError":"its failure","last":{"revision":9}`, failed, 0},
		{`"last":{"revision":5}`, done, 5}, // as the previous release stores it
	} {
		s, l := newService()
		handle, err := s.BackupStart(t.Context(), root, &pontoonpb.BackupStartRequest{Location: "/b", Full: true})
		if err != nil {
			t.Fatal(err)
		}
		l.settings["backup/status//b"] = fmt.Appendf(nil, `{"request":"%d",%s}`, handle.Id, tc.status)
		resp, err := s.BackupStatus(t.Context(), root, handle)
		if err != nil || resp.State != tc.state || resp.Revision != tc.revision || resp.BaseRevision != 0 {
			t.Errorf("%s: got %v, %v", tc.status, resp, err)
		}
	}
}

// TestMovedScheduleStaysEncrypted: a schedule that takes the name of another replaces it.
func TestMovedScheduleStaysEncrypted(t *testing.T) {
	s, l := newService()
	l.settings["backup/schedule//old"] = []byte(hourly + `,"name":"n","recipients":["age1"]}`)
	schedule := func(r *pontoonpb.BackupScheduleRequest) error { return errorOf(s.BackupSchedule(t.Context(), root, r)) }
	expect(t, "by omission", schedule(&pontoonpb.BackupScheduleRequest{Location: "/new", Name: "n"}), codes.InvalidArgument)
	expect(t, "another name", schedule(&pontoonpb.BackupScheduleRequest{Location: "/other", Name: "other"}), codes.OK)
	expect(t, "on purpose", schedule(&pontoonpb.BackupScheduleRequest{Location: "/new", Name: "n", Plaintext: true}), codes.OK)
}

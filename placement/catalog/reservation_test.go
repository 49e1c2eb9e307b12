package catalog

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"
)

// TestReservationNeedsUpgrade: a replica of 0.9.0 does not know the command, and so changes nothing.
func TestReservationNeedsUpgrade(t *testing.T) {
	users, err := auth.FromEtcd(true, 1, []*authpb.User{{Name: []byte("root")}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	request, err := proto.Marshal(&pontoonpb.TenantReservation{Id: 1, Prefix: []byte("/t/")})
	if err != nil {
		t.Fatal(err)
	}
	reserve := &pontoonpb.AuthCommand{Method: "TenantReserve", Request: request, Caller: &pontoonpb.AuthCaller{Internal: true}}
	k := New(Bootstrap{Auth: users})
	k.finishUpgrade(lacking([]string{FeatureClosedTenants}, Features()))
	if r, records := k.changeAuth(reserve); !errors.Is(r.Err, Unready(FeatureClosedTenants)) || len(records) > 0 {
		t.Errorf("during the upgrade: got %v and %d records", r.Err, len(records))
	}
	k.finishUpgrade(Features())
	if r, _ := k.changeAuth(reserve); r.Err != nil {
		t.Errorf("after the upgrade: %v", r.Err)
	}
}

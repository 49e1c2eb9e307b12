package guard

import (
	"slices"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// An operator (auth.OperatorRole) sees the names and sizes of keys, but no values. Most of its methods need no limits.
// A few requests also serve other purposes, so their fields and settings are checked against allowlists.

// ErrNeedsRoot denies one of Pontoon's own methods to an operator. The methods of etcd keep etcd's error.
var ErrNeedsRoot = status.Error(codes.PermissionDenied, "pontoon: permission denied: this command requires the root role")

func isOwnRequest(req any) bool {
	m, ok := req.(proto.Message)
	return ok && proto.MessageName(m).Parent() == "pontoonpb"
}

// operatorFields lists the fields that an operator may set in these messages. Left out are those that can give up a quorum
// (force), that nodes use to become ready (starting, joined), and that belong to adoptions and tenants.
var operatorFields = map[protoreflect.Name][]protoreflect.Name{
	"PlanQuery": {
		"range_id", "node", "suppose", "suppose_job", "quotas", "tenant_usage", "await_node", "rules", "suppose_settings",
		"history", "history_since_unix_ms", "range_limit",
	},
	"SetNodeState":  {"node", "state", "others", "labels", "best_effort"},
	"SettingRecord": {"name", "value", "force"}, // this force only skips the forecast of disk space
}

// checkOperatorRequest returns why an operator may not make a request to one of its methods. A preview has the same limits
// as the change, so that a dry run predicts a denial.
func checkOperatorRequest(req any) error {
	switch r := req.(type) {
	case *pontoonpb.SetNodeState:
		return checkOperatorFields(r)
	case *pontoonpb.SettingRecord:
		if setting.RecordOf(r.GetName()).Change > setting.Operator {
			return status.Errorf(codes.PermissionDenied, "pontoon: permission denied: the setting %.80q requires the root role", r.GetName())
		}
		return checkOperatorFields(r)
	case *pontoonpb.PlanQuery:
		for _, supposed := range slices.Concat(r.GetSupposeSettings(), r.GetRules().GetSuppose()) {
			if err := checkOperatorRequest(supposed); err != nil {
				return err
			}
		}
		if err := checkOperatorFields(r.GetSuppose()); err != nil {
			return err
		}
		return checkOperatorFields(r)
	}
	return nil
}

func checkOperatorFields(message proto.Message) error {
	m := message.ProtoReflect()
	allowed := operatorFields[m.Descriptor().Name()]
	for field := range m.Range {
		if !slices.Contains(allowed, field.Name()) {
			return status.Errorf(codes.PermissionDenied, "pontoon: permission denied: the option %q requires the root role", field.Name())
		}
	}
	return nil
}

// restrictResult returns the result of a call as an operator may see it. It clones what it changes, because parts of a
// response may be shared with the service.
func restrictResult(resp any, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	switch r := resp.(type) {
	case *pontoonpb.SettingsResponse:
		r = proto.CloneOf(r)
		r.Settings = slices.DeleteFunc(r.Settings, func(s *pontoonpb.SettingRecord) bool {
			return setting.RecordOf(s.Name).Read > setting.Operator
		})
		r.Partial = true
		return r, nil
	case *pontoonpb.RangeCheckResponse:
		// Two splits isolate a key, and then the hash of its range would confirm a guessed value.
		r = proto.CloneOf(r)
		for _, replica := range r.Replicas {
			replica.Hash = 0
		}
		return r, nil
	case *pontoonpb.OverviewResponse:
		r = proto.CloneOf(r)
		r.Operator = true
		return r, nil
	}
	return resp, nil
}

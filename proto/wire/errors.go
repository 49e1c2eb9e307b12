package wire

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrorToProto returns the wire form of err, or nil for nil.
//
//   - A typed error of package ids, wrapped or not, keeps all its fields. The wrapping is lost.
//   - A gRPC status, such as etcd's errors, keeps its code and its text, wrapped or not. The same holds for
//     the form in which etcd's client returns these errors. The wrapping is lost, and so are all
//     details but a pontoonpb.Rejection.
//   - The errors of a context travel as statuses with their codes, and come back as themselves.
//   - Any other error becomes a status of code Unknown with its text.
func ErrorToProto(err error) *pontoonpb.Error {
	if err == nil {
		return nil
	}
	if p := typedToProto(err); p != nil {
		return p
	}
	code, text := codes.Unknown, err.Error()
	var withStatus interface{ GRPCStatus() *status.Status }
	var withCode interface{ Code() codes.Code }
	var rejection *pontoonpb.Rejection
	switch {
	case errors.As(err, &withStatus):
		st := withStatus.GRPCStatus()
		code, text = st.Code(), st.Message()
		for _, d := range st.Details() {
			if r, ok := d.(*pontoonpb.Rejection); ok {
				rejection = r
			}
		}
	case errors.As(err, &withCode):
		code = withCode.Code()
		if e, ok := withCode.(error); ok {
			text = e.Error()
		}
	case errors.Is(err, context.Canceled):
		code, text = codes.Canceled, context.Canceled.Error()
	case errors.Is(err, context.DeadlineExceeded):
		code, text = codes.DeadlineExceeded, context.DeadlineExceeded.Error()
	}
	if code == codes.OK {
		code = codes.Unknown // an error must not turn into a success
	}
	return &pontoonpb.Error{Kind: &pontoonpb.Error_Status{
		Status: &pontoonpb.Status{Code: uint32(code), Message: text, Rejection: rejection},
	}}
}

// typedToProto returns the wire form of the typed errors of package ids, or nil for all others.
func typedToProto(err error) *pontoonpb.Error {
	var (
		notLeader   *ids.NotLeaderError
		wrongRange  *ids.WrongRangeError
		notAppended *ids.NotAppendedError
		ambiguous   *ids.AmbiguousError
		unavailable *ids.UnavailableError
		authOld     *ids.AuthOldError
	)
	switch {
	case errors.As(err, &notLeader):
		return &pontoonpb.Error{Kind: &pontoonpb.Error_NotLeader{NotLeader: &pontoonpb.NotLeader{
			RangeId: uint64(notLeader.Range), Leader: uint64(notLeader.Leader)}}}
	case errors.As(err, &wrongRange):
		return &pontoonpb.Error{Kind: &pontoonpb.Error_WrongRange{WrongRange: &pontoonpb.WrongRange{
			RangeId: uint64(wrongRange.Range), Descriptors: DescriptorsToProto(wrongRange.Descriptors)}}}
	case errors.As(err, &notAppended):
		return &pontoonpb.Error{Kind: &pontoonpb.Error_NotAppended{NotAppended: &pontoonpb.NotAppended{
			RangeId: uint64(notAppended.Range), Reason: notAppended.Reason}}}
	case errors.As(err, &ambiguous):
		return &pontoonpb.Error{Kind: &pontoonpb.Error_Ambiguous{Ambiguous: &pontoonpb.Ambiguous{
			RangeId: uint64(ambiguous.Range), Reason: ambiguous.Reason}}}
	case errors.As(err, &unavailable):
		return &pontoonpb.Error{Kind: &pontoonpb.Error_Unavailable{Unavailable: &pontoonpb.Unavailable{
			RangeId: uint64(unavailable.Range), Reason: unavailable.Reason}}}
	case errors.As(err, &authOld):
		return &pontoonpb.Error{Kind: &pontoonpb.Error_AuthOld{
			AuthOld: &pontoonpb.AuthOld{Version: authOld.Version}}}
	}
	return nil
}

// ErrorFromProto returns the error for its wire form p. The result is nil only if p is nil. A p of an unknown
// kind, from a newer node or damaged, becomes an error of code Unknown. So a failure never looks like a
// success, or like proof that the request had no effect.
func ErrorFromProto(p *pontoonpb.Error) error {
	if p == nil {
		return nil
	}
	switch k := p.GetKind().(type) {
	case *pontoonpb.Error_NotLeader:
		return &ids.NotLeaderError{Range: ids.RangeID(k.NotLeader.GetRangeId()), Leader: ids.NodeID(k.NotLeader.GetLeader())}
	case *pontoonpb.Error_WrongRange:
		return &ids.WrongRangeError{Range: ids.RangeID(k.WrongRange.GetRangeId()),
			Descriptors: DescriptorsFromProto(k.WrongRange.GetDescriptors())}
	case *pontoonpb.Error_NotAppended:
		return &ids.NotAppendedError{Range: ids.RangeID(k.NotAppended.GetRangeId()), Reason: k.NotAppended.GetReason()}
	case *pontoonpb.Error_Ambiguous:
		return &ids.AmbiguousError{Range: ids.RangeID(k.Ambiguous.GetRangeId()), Reason: k.Ambiguous.GetReason()}
	case *pontoonpb.Error_Unavailable:
		return &ids.UnavailableError{Range: ids.RangeID(k.Unavailable.GetRangeId()), Reason: k.Unavailable.GetReason()}
	case *pontoonpb.Error_AuthOld:
		return &ids.AuthOldError{Version: k.AuthOld.GetVersion()}
	case *pontoonpb.Error_Status:
		return statusError(k.Status)
	}
	return status.Error(codes.Unknown, "another node returned an unknown kind of error")
}

func statusError(p *pontoonpb.Status) error {
	code, text := codes.Code(p.GetCode()), p.GetMessage()
	switch {
	case code == codes.Canceled && text == context.Canceled.Error():
		return context.Canceled
	case code == codes.DeadlineExceeded && text == context.DeadlineExceeded.Error():
		return context.DeadlineExceeded
	case code == codes.OK:
		code = codes.Unknown
	}
	st := status.New(code, text)
	if r := p.GetRejection(); r != nil {
		if detailed, err := st.WithDetails(r); err == nil {
			st = detailed
		}
	}
	return st.Err()
}

// Package rejection carries the reason why one node rejects another, so that the rejected node can act on it
// without reading the error's text.
//
// The reason is a pontoonpb.Rejection. It travels in the transport's hello, in the wire form of a call's error,
// and in the status details of the Door service.
package rejection

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The reasons, as documented in transport.proto.
const (
	Other        = pontoonpb.Rejection_OTHER
	Removed      = pontoonpb.Rejection_REMOVED
	OtherDisk    = pontoonpb.Rejection_OTHER_DISK
	HasData      = pontoonpb.Rejection_HAS_DATA
	OtherCluster = pontoonpb.Rejection_OTHER_CLUSTER
	Fenced       = pontoonpb.Rejection_FENCED
	Split        = pontoonpb.Rejection_SPLIT
	NoCluster    = pontoonpb.Rejection_NO_CLUSTER
	Unchecked    = pontoonpb.Rejection_UNCHECKED
)

// nodePrefix begins the text of every error of the Door service.
const nodePrefix = "pontoon: "

// typed is deliberately not a gRPC status: a transport may wrap it in the error of a call that was never sent,
// and callers would take that for the response.
type typed struct {
	detail *pontoonpb.Rejection
	text   string
}

func (e *typed) Error() string { return e.text }

// New returns an error with a text and a reason. detail is nil if only the text is known.
func New(detail *pontoonpb.Rejection, text string) error { return &typed{detail, text} }

// Errorf is New for a reason without further fields.
func Errorf(reason pontoonpb.Rejection_Reason, format string, args ...any) error {
	return New(&pontoonpb.Rejection{Reason: reason}, fmt.Sprintf(format, args...))
}

// Status returns err as a gRPC status with the given code. It keeps err's reason, which defaults to Other.
func Status(code codes.Code, err error) error {
	detail := explicit(err)
	if detail == nil {
		detail = &pontoonpb.Rejection{}
	}
	return wire.ErrorFromProto(&pontoonpb.Error{Kind: &pontoonpb.Error_Status{Status: &pontoonpb.Status{
		Code: uint32(code), Message: status.Convert(err).Message(), Rejection: detail,
	}}})
}

// Response marks the error of an RPC as a node's response, so that the caller can tell it from a failed
// connection. It returns nil and context errors unchanged.
func Response(err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return Status(status.Code(err), err)
}

// Of returns the reason of an error, or nil if no node sent the error.
func Of(err error) *pontoonpb.Rejection {
	if detail := explicit(err); detail != nil || err == nil {
		return detail
	}
	// A node of 0.8.0 gives no reason while it imports etcd's data, and must not be taken for one that is down.
	if strings.HasPrefix(status.Convert(err).Message(), nodePrefix) {
		return &pontoonpb.Rejection{Reason: Other}
	}
	return nil
}

func explicit(err error) *pontoonpb.Rejection {
	if e, ok := errors.AsType[*typed](err); ok {
		return e.detail
	}
	return wire.ErrorToProto(err).GetStatus().GetRejection()
}

// Is reports whether a node sent err for this reason.
func Is(err error, reason pontoonpb.Rejection_Reason) bool {
	detail := Of(err)
	return detail != nil && detail.GetReason() == reason
}

// Text returns an error's message for an operator, without the prefixes that gRPC and nodes add.
func Text(err error) string { return strings.TrimPrefix(status.Convert(err).Message(), nodePrefix) }

// TLSFailed reports whether TLS made a connection fail: the two sides do not trust each other's certificates, or
// only one of them uses TLS. Either way the other node is running.
//
// No reason can be sent over such a connection. The text is not the other node's either: it comes from this
// process's crypto/tls or tlsserve, and gRPC keeps nothing else of their errors.
func TLSFailed(err error) bool { return Of(err) == nil && strings.Contains(Text(err), "tls: ") }

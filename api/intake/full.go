package intake

import (
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

// FullError is etcd's "too many requests" for a request that could not even be queued. An immediate retry would fail too,
// so the transport may delay the response.
type FullError struct{}

func (e FullError) Error() string { return e.Unwrap().Error() }

func (FullError) Unwrap() error { return rpctypes.ErrGRPCRequestTooManyRequests }

// GRPCStatus keeps etcd's message, which gRPC would replace in a wrapped error.
func (e FullError) GRPCStatus() *status.Status { return status.Convert(e.Unwrap()) }

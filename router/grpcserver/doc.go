// Package grpcserver serves gRPC to clients, and needs less CPU for it than gRPC's own server.
//
//	connection ─► reader ─► whole requests ─► workers ─► handlers
//	     ▲                                                  │
//	     └─── one of the handlers writes for all ◄─ output ◄┘
//
// Each connection has one goroutine, which reads. None only writes: an answer is appended to the output of
// the connection, and the first handler that finds no other one writing yields its processor once and then
// writes what all have appended. Headers and trailers of a good answer are constant bytes.
//
// Memory is limited whatever windows a client chooses and however slowly it reads or sends: see inflow.go for
// requests, lanes.go for unary responses, and output.go for streams.
//
// Requests that are not gRPC go to Config.HTTP. So clients that offer HTTP/2 alone can use that, too.
//
// Services, interceptors, metadata and errors are gRPC's own, so that the package can replace *grpc.Server.
// The tests send the same calls to both and compare what clients see.
package grpcserver

// Package grpcserver is a gRPC server for client connections that needs less CPU than grpc-go. With 1,000 callers on
// three nodes, grpc-go takes about 70% more for each put or get.
//
//	connection ─► reader ─► whole requests ─► workers ─► handlers
//	     ▲                                                  │
//	     └─── one of the handlers writes for all ◄─ output ◄┘
//
// Each connection has one goroutine, its reader. There is no writer goroutine: a handler appends its response to the
// connection's output buffer. The first handler to find nobody writing yields the processor once, and then writes
// everything that has been appended. The headers and trailers of a successful response are precomputed.
//
// Memory is bounded whatever windows a client chooses and however slowly it reads or sends: see inflow.go for
// requests, lanes.go for unary responses, and output.go for streams. fastpath.go serves calls without a goroutine.
// pushback.go slows down clients whose calls are rejected.
//
// Requests that are not gRPC go to Config.HTTP, so clients that offer only HTTP/2 can make those too.
//
// Services, interceptors, metadata and errors are those of grpc-go, so that the package can replace *grpc.Server. The
// tests send the same calls to both and compare what clients see.
package grpcserver

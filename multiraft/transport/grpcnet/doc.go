// Package grpcnet is the real transport between nodes. It uses long-lived streams, with many messages per
// frame. A stream is a plain connection (package framenet), or gRPC's if a proxy passes only HTTP/2.
//
// Each node dials its own streams to another node: one for Raft messages, one for calls, and one for bulk
// data, which is snapshots and feeds. Each stream has a connection of its own, so that a snapshot never
// delays a heartbeat. A stream carries the messages of the node that dialled it, and the answers to them. So
// two nodes that send to each other have two streams per class.
//
//	caller ──Go/SendRaft──► bounded queue ──► sender ══frame══► reader ──► handler
//	                             (link)                (inbound)              │ reply, from any goroutine
//	done ◄──── reader ◄══════════frame══════════ sender ◄── bounded queue ◄───┘
//
// A sender puts all waiting messages into one frame, up to 1 MiB. If the network or the other node is busy,
// frames become larger by themselves. If not, a single message leaves at once. Nothing waits for a timer.
//
// Start with link.run, which dials and sends. Then read inbound.go, which accepts streams, and stream.go,
// which has both kinds of them. frame.go encodes frames as pontoonpb.Frame does. Package internal/calls
// decides how a call ends.
package grpcnet

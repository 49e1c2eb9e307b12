// Package client makes etcd's client faster with Pontoon:
//
//	clientv3.New(clientv3.Config{Endpoints: endpoints, DialOptions: client.Options()})
//
// The calls of many goroutines share one stream for each connection, and go straight to the node that leads
// the range of their key. Nothing else of clientv3 changes, and the same program also works with etcd.
//
//	clientv3: retries ─► interceptor ─┬─ a small request ─► stream ─► connection to the leader's node
//	                                  └─ any other, or no stream ─► plain call
//
// [List] adds what the etcd API lacks for trees of keys: it lists one directory level in one request.
//
// # Connections
//
// The streams use the connections that clientv3 has anyway, with its certificates and its endpoints. A
// balancer of this package opens a stream on a given connection. For all other calls it is gRPC's round
// robin. Connections of our own would need clientv3's credentials, which an option does not get to see.
//
// A node says on its stream which id it has, and names leaders by their ids. So it does not matter whether
// endpoints are spelled like the client URLs of the nodes, or are proxies. To find the leaders, a stream is
// opened on every connection. If no endpoint leads to a leader, any other node forwards the call.
//
// # Rules
//
//   - A stream takes calls once the node has answered on it. Until then, and with nodes that do not know the
//     method, calls are plain. This is decided for each connection.
//   - A call that was not sent yet when its stream ended becomes a plain call. If it was sent, its outcome is
//     unknown: the error has a text on which clientv3 repeats only reads.
//   - Each call has its own metadata, deadline and cancellation. The token is that of the stream. If a node
//     refuses it, the next stream gets a new one by clientv3's own login.
//   - Requests above 64 KiB, and those for many keys, are plain calls. So they delay no others.
//   - A node that has not answered for a second gets no calls for a while, if there is another.
//
// # Where to start reading
//
//	options.go    the interceptor
//	request.go    which calls are carried
//	balancer.go   connections: gRPC's view of them
//	nodes.go      which stream gets a call, and when one is opened
//	stream.go     a stream: sending, receiving, and how it ends
//	ranges.go     what is known of ranges and their leaders
//
// # This folder
//
// Other programs import this package, so it has few dependencies.
//
// It may import proto/callspb.
package client

// Package languages has clients in other languages use a node. Each uses another implementation of HTTP/2:
//
//	client.py    gRPC's C core, by Python's grpcio
//	client.js    @grpc/grpc-js, by Node
//	Client.java  Netty, by grpc-java
//
// Each does the same: a put and a get, a list of 5 MiB, a transaction, a watch, a lease that is kept alive,
// errors with details, a call that takes longer than its deadline, and one that the client cancels. It does
// so without TLS and with it. The clients get the types of all messages as descriptors, so no code is
// generated.
//
// paused_test.go has the watchers of etcd clients that resume wrongly or never: npm's etcd3 (paused.js), python-etcd3
// (paused.py), and a model of jetcd. They stop reading for 15 s, and must miss no event.
//
// .ci/run languages installs what they need. Without that, go test leaves them out.
package languages

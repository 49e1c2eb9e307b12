// Package httpdiff compares what clients of HTTP get from Pontoon and from etcd: status codes, headers and
// bodies of probes, of the JSON API with good and bad requests, and of WebSockets. TestFlags compares the
// flags of the server.
//
// It is a test only. Differences that are meant are in the tables of the tests, and in
// docs/develop/differences-from-etcd.md.
package httpdiff

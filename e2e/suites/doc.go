// Package suites runs etcd's own end-to-end tests, of go.etcd.io/etcd/tests/v3, on this program. It is a module
// of its own, because these tests contain etcd's server.
//
//	go test .                                          all tests
//	go test . -short                                   those that take little time
//	go test . -run 'TestSuites/common/TestAuth.*'      some of them
//	go test . -run TestIntegration                     a selection of etcd's integration tests, see extract.go
//
// The files in testdata list the tests, and say which do not pass, and why. A test that differs from its line
// is an error. Each test gets a network of its own, with nothing but a loopback device. So the fixed ports of
// these tests are free, they can run side by side (-parallel), and none reaches another process. This needs
// Linux, and root or user namespaces.
package suites

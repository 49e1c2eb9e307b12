// Package linediff runs the same command lines, of etcdctl, etcdutl and curl, on an etcd and on Pontoon. It
// compares what they print, and their exit codes.
//
// It is a test only. testdata/lines.txt has the lines, and testdata/differences.txt those that differ, each
// with its row in docs/develop/differences-from-etcd.md. With -previous.etcd, testdata/previous.txt has the lines that
// differ only from that release.
package linediff

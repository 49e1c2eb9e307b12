// Package e2e holds the tests of whole clusters, and the benchmarks. README.md lists them. Those with heavy
// dependencies are modules of their own.
//
// # This folder
//
// It may import any folder.
package e2e

// Package api checks that Go programs written against a release still compile. It is a module of its own
// because apidiff depends on golang.org/x/tools.
package api

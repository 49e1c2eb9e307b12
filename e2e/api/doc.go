// Package api checks that Go programs written against a release still compile, and that the closed packages gain no
// exported names. It is a module of its own because apidiff depends on golang.org/x/tools.
package api

// Package library tests multiraft/fsm as another module uses it, with real processes, files and TCP connections.
// Run it with `.ci/run library`.
package library

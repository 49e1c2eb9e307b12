// Package cli has what the commands of pontoon share.
//
//	root.go       the root command and the exit code; errors.go has the error types
//	conn.go       Conn, a connection to any node of a running cluster; etcdctl.go accepts etcdctl's flags
//	endpoints.go  keeps a command within one cluster
//	contexts.go   named clusters; contextcmd.go has pontoon context
//	view.go       commands that only read: tables, JSON or YAML, once or repeatedly
//	change.go     commands that change something: describe, confirm, apply, wait; preview.go names the cluster
package cli

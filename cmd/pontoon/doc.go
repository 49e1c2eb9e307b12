// Command pontoon is all of Pontoon in one program. It runs a node of a cluster (server), fills a new one
// with the data of an etcd (import), or runs a whole local cluster to try things on (dev). Operators inspect
// and change a running cluster with cluster, node, range, balance, tenant, top and debug. The command snapshot saves a
// cluster to a file, and salvage saves what is left after a lost majority. The command balance simulate tries out
// placement's decisions on a cluster that exists only in memory.
//
// # Layout
//
//	main.go             assembles the commands
//	internal/servercmd  server, dev and import; package node runs their nodes
//	internal/admincmd   cluster, node, range and the other commands for a running cluster
//	internal/backupcmd  backup, snapshot and salvage
//	internal/adoptcmd   adopt
//	internal/keyscmd    keys
//	internal/bulk       reads and writes many keys, for keys and for the restore of a prefix
//	internal/keyfile    the files of keys dump and keys load
//	internal/bundle     the archive of debug bundle
//	internal/probes     liveness probes while no node runs
//	internal/cli        what commands share: the connection, output formats, confirmation, exit codes
//	internal/term       tables and line wrapping
//
// The tests here use commands from several of these packages. internal/cmdtest has their helpers, and
// internal/migrationtest tests migrations from etcd with whole nodes.
//
// # What a new command has to do
//
//   - A new noun, such as `range`, gets its own file and is added to its package's Commands. Other commands go
//     into the file of their noun.
//   - If it reads, it returns a cli.Answer, so that all output formats work.
//   - If it changes the cluster, it has cli.ChangeOptions. It says what will happen, asks, and waits until the
//     change is done.
//   - Its errors say what is wrong, then what to do. For wrong usage it returns a cli.UsageError (exit code 2).
package main

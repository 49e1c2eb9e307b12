// Package manual tests the commands and the Go examples that the README, the tutorials and the operator pages print.
//
// Each page runs from top to bottom against its own cluster of three processes, n1 to n3. Every "sh" block is
// one bash script that must succeed. Only the example addresses, directories and member ID are substituted;
// testdata/prelude.sh answers prompts and runs servers in the background.
//
// A comment in front of a block sets the scene. It has one or more directives, separated by " | ":
//
//	<!-- manual: lose n3 | on n3 -->
//
//	skip REASON     the block cannot run on loopback; only its commands and flags are checked
//	cluster NODES   start over with a new cluster, of which only these nodes run ("none" for no node)
//	lose NODES      kill these nodes
//	stop NODES      stop these nodes cleanly
//	on NODE         the example data directory and member ID are this node's (default: n1)
//	run SCRIPT      prepare what the text assumes, such as existing keys
//	check SCRIPT    afterwards, wait until this script succeeds
//	retry           repeat the block until it succeeds, as the text tells the reader to
//	exit CODE       the block is an example of an error
//
// The "go" blocks become one program, in a module outside the repository. testdata/examples has the code around them, and
// names.go there uses each Go name that their pages mention.
//
// The stage compat also runs the pages of the latest release, except those whose blocks today's page still begins with,
// and its Go examples, except for the breaks that release_test.go lists.
package manual

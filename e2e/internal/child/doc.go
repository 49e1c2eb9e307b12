// Package child keeps the processes that a test starts from outliving it, even if the test is killed.
package child

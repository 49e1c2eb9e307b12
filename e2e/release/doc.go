// Package release tests the artifacts of deploy/release, and go install, as a user gets them: outside the
// checkout. The tests run only with -release.dist.
package release

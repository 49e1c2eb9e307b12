// Package release tests the artifacts of deploy/release, and go install, as a user gets them: outside the
// checkout. It also publishes them on loopback. The tests run only with -release.dist.
package release

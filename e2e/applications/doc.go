// Package applications runs unmodified applications on six nodes with three replicas: a Kubernetes control plane,
// Patroni with PostgreSQL, and CoreDNS. The ranges are split inside each application's keys, so requests reach nodes
// that lack their range, and nodes fail while the application runs. TestTenantIsolation has nine nodes and two tenants,
// one of which loses its ranges. TestVitess runs Vitess's own tests, which start a single node.
//
//	.ci/run applications
//
// gets the programs, and runs the tests in a network namespace that has only a loopback device. With the programs
// on PATH, this runs one test:
//
//	go test ./e2e/applications -v -run TestCoreDNS -applications.run
package applications

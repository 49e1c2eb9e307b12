package lint

// These tests are single-threaded, and would take minutes under the race detector.
//longtest:race never

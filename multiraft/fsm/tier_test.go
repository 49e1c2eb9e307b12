package fsm

// The server does not use this package, and the tests of multiraft run its protocol under the race detector.
//longtest:race long

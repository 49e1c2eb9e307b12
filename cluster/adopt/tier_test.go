package adopt

// These tests drive a command against fake stores, which is slow under the race detector.
//longtest:race long

package heat

// These tests are slow under the race detector, and hardly concurrent.
//longtest:race long

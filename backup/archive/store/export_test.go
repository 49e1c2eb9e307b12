package store

// OpenWithTimeout is Open with another stall timeout.
var OpenWithTimeout = open

// HungMax is the number of hung calls at which a directory fails fast.
const HungMax = hungMax

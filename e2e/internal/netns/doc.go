// Package netns runs test processes in a network namespace that has only a loopback device, so that they can
// use fixed ports.
package netns

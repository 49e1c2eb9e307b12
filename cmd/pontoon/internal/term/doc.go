// Package term formats output for a terminal: tables, line wrapping and help. It knows nothing about clusters.
package term

// Package optional declares the interfaces that one package looks for, by type assertion, in a dependency that
// another package implements.
//
// They exist because a released interface cannot gain methods. A failed assertion silently turns a mechanism off, so
// every production implementation, including each adapter on its way, must be asserted at compile time:
//
//	var _ optional.Quarantiner = machine{}
//
// Assert once, in the constructor, and keep the result in a field. internal/lint lets neither the interfaces nor the
// assertions grow in number.
//
// An interface that is not released API gets the method instead. Type parameters stand for types that this package
// cannot import.
package optional

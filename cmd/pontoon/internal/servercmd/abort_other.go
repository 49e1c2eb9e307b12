//go:build !unix

package servercmd

func abortOnCrash() {}

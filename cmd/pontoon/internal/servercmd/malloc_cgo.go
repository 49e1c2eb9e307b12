//go:build cgo && linux

package servercmd

/*
#include <malloc.h>
#include <stdlib.h>
#include <unistd.h>

// The engine takes its cache from the C library. That has up to eight arenas for each processor, and each
// keeps what was freed in it: a cache of 200 MiB then takes 400. With few arenas it takes 260. The C library
// looks at this setting when it makes the second arena, which is before Go's main. $MALLOC_ARENA_MAX
// overrides it.
__attribute__((constructor)) static void few_arenas(void) {
#ifdef M_ARENA_MAX
	if (!getenv("MALLOC_ARENA_MAX"))
		mallopt(M_ARENA_MAX, 1 + (int)sysconf(_SC_NPROCESSORS_ONLN) / 16);
#endif
}
*/
import "C"

// This program runs the Go examples of the manual, which the test inserts into the templates beside this file.
package main

import (
	"context"
	"log"
	"net"
	"time"
)

func main() {
	log.SetFlags(log.Lshortfile)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	check(run(ctx, "embedded"))
	runClientOption(ctx)
	runLibrary(ctx)
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func expect(got, want any) {
	if got != want {
		log.Panicf("got %v, want %v", got, want)
	}
}

// retry repeats a call until it succeeds.
func retry(ctx context.Context, call func() error) {
	for err := call(); err != nil; err = call() {
		if ctx.Err() != nil {
			log.Panic(err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func listen() net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	return listener
}

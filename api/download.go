package api

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/router"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// stallMax is how long an operator's client may read nothing while another snapshot waits.
	stallMax = 10 * time.Second
	// A tenant's download is aborted once it is exportLagMax behind a rate of exportRateMin bytes per second, because other
	// tenants may wait for it.
	exportRateMin = 1 << 20
	exportLagMax  = 30 * time.Second
	// limitCheckEvery is how often a download whose client does not read checks its limit.
	limitCheckEvery = time.Second
)

var (
	errStalledSnapshot = status.Error(codes.ResourceExhausted,
		"pontoon: the snapshot was aborted, because its client read nothing for 10s while another snapshot was waiting: save it again")
	errSlowExport = status.Error(codes.ResourceExhausted,
		"pontoon: the snapshot was downloaded at less than 1 MiB/s: use a faster connection, or ask the operator to export the tenant")
)

// download sends a snapshot in messages of type M.
//
// A snapshot holds disk space and memory, and a blocked send cannot be interrupted. So the snapshot is made by another
// goroutine, which can fail and free them while the send is still blocked.
type download[M any] struct {
	send func(M) error
	// keepAlive makes the message that is sent every keepAliveEvery until the snapshot's first message.
	keepAlive      func() M
	keepAliveEvery time.Duration
	limit          slownessLimit
}

// slownessLimit is told how long a download has waited for its client, and how many bytes the client has taken, since the
// previous call. An error aborts the download.
type slownessLimit func(waited time.Duration, taken int) error

// offerFunc waits until a message is being sent. The message has the given number of the file's bytes.
type offerFunc[M any] func(message M, bytes int) error

// run calls produce, and sends the messages that it offers. It returns an error for the client.
func (d download[M]) run(ctx context.Context, produce func(context.Context, offerFunc[M]) error) error {
	var producer sync.WaitGroup
	defer producer.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	messages, done := make(chan M), make(chan error, 1)
	offer := func(message M, bytes int) error { return d.offer(ctx, messages, message, bytes) }
	producer.Go(func() {
		done <- tasks.Protect(func() error { return produce(ctx, offer) })
	})

	ticker := time.NewTicker(d.keepAliveEvery)
	defer ticker.Stop()
	for {
		var message M
		select {
		case message = <-messages:
			ticker.Stop()
		case <-ticker.C:
			message = d.keepAlive()
		case err := <-done:
			if err != nil {
				return router.ReadError(ctx, err)
			}
			return nil
		}
		if err := d.send(message); err != nil {
			return err
		}
	}
}

func (d download[M]) offer(ctx context.Context, messages chan<- M, message M, bytes int) error {
	for {
		began := time.Now()
		select {
		case messages <- message:
			return d.limit(time.Since(began), bytes)
		case <-time.After(limitCheckEvery):
			if err := d.limit(time.Since(began), 0); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// limitStalls is the limit for operators. Their clients may pause for any time while no other snapshot is waiting.
func limitStalls(othersWait func() bool) slownessLimit {
	var stalled time.Duration
	return func(waited time.Duration, taken int) error {
		stalled += waited
		if taken > 0 {
			stalled = 0
		}
		if stalled >= stallMax && othersWait() {
			return errStalledSnapshot
		}
		return nil
	}
}

// limitLag is the limit for tenants, who could otherwise block each other by reading slowly.
func limitLag() slownessLimit {
	var lag time.Duration
	return func(waited time.Duration, taken int) error {
		allowed := time.Duration(taken) * time.Second / exportRateMin
		lag = max(lag+waited-allowed, 0)
		if lag >= exportLagMax {
			return errSlowExport
		}
		return nil
	}
}

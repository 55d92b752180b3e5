// Tries several addresses so that a silent one holds nobody up (RFC 8305).
//
// Each address has a head start on the next one. While some are silent, those that have failed get further turns: the
// one that refused a moment ago may be a load balancer, and the only one that works from here.

package z4

import (
	"context"
	"io"
	"time"
)

const (
	headStart = 250 * time.Millisecond
	// againAfter is the longest pause that workers.proto allows a worker with runs.
	againAfter = 500 * time.Millisecond
)

// race returns the first connection that works, or an error for each address.
func race[C io.Closer](
	ctx context.Context, addresses []string, connect func(context.Context, string) (C, *Error),
) (winner C, failures []*Error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	over := make(chan struct{})
	defer close(over)

	won := make(chan C)
	failed := make(chan *Error, len(addresses))
	try := func(address string) {
		conn, err := connect(ctx, address)
		if err != nil {
			failed <- err
		}
		for err != nil {
			if !sleep(ctx, againAfter) {
				return
			}
			conn, err = connect(ctx, address)
		}

		select {
		case won <- conn:
		case <-over:
			conn.Close()
		}
	}

	for next := 0; len(failures) < len(addresses); next++ {
		if next < len(addresses) {
			go try(addresses[next])
		}
		select {
		case winner = <-won:
			return winner, nil
		case err := <-failed:
			failures = append(failures, err)
		case <-time.After(headStart):
		}
	}
	return winner, failures
}

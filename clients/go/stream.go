// The stream Workers.Work, and how a worker goes on at the next host when it ends.
//
// gRPC needs no library here: a stream is an HTTP/2 request whose messages have five bytes in front, and whose status
// comes in the trailers.

package z4

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"z4/internal/wire"
)

const (
	// heartbeat is half of the time for which a worker may be silent.
	heartbeat = time.Second
	// busyBackoffMax applies while we have runs, because a queue's takeover delay can end their leases within seconds.
	busyBackoffMax = 500 * time.Millisecond
	// watchEvery is the step in which silence is counted.
	watchEvery = 250 * time.Millisecond
	// warnEvery keeps a long outage from filling the log.
	warnEvery = 10 * time.Second
)

var errSilent = errors.New("it has been silent for four seconds")

// stayConnected opens one stream after the other, until the worker is over.
func (w *worker) stayConnected() {
	defer w.cancel()
	defer w.hosts.close()
	tooOld := map[string]bool{}
	var warnedAt time.Time

	for failures := 0; ; failures++ {
		link, err := w.hosts.link(w.ctx)
		if link != nil {
			began := time.Now()
			err = w.stream(link)
			link.Close()
			tooOld[link.address] = err.code == codeUnimplemented
			if time.Since(began) > heartbeat {
				failures = 0
			}
		}

		var isLeaving bool
		w.locked(func() { isLeaving, w.isStreaming = w.isLeaving, false })
		if isLeaving {
			return
		}
		if fatal := w.fatal(err, tooOld); fatal != nil {
			w.fail(fatal)
			return
		}

		if link != nil {
			w.hosts.leave(link)
		}
		if time.Since(warnedAt) > warnEvery {
			w.logger.Warn("z4: the worker cannot reach any host, and is retrying", "error", err)
			warnedAt = time.Now()
		}
		if !sleep(w.ctx, w.pause(failures, err)) {
			return
		}
	}
}

// fatal returns an error if no other attempt can do better.
func (w *worker) fatal(err *Error, tooOld map[string]bool) *Error {
	// The token file may still be renewed, and a draining worker ends soon in any case.
	if errors.Is(err, ErrUnauthenticated) && w.isDraining() {
		return nil
	}
	if err.code != codeUnimplemented {
		if errors.Is(err, ErrFixRequest) {
			return err
		}
		return nil
	}

	if slices.ContainsFunc(w.hosts.known(), func(address string) bool { return !tooOld[address] }) {
		return nil
	}
	const message = "the hosts are too old for this worker; upgrade them to a version after 0.1.0"
	return &Error{Kind: ErrFixRequest, Reason: "UNSUPPORTED", Message: message}
}

// pause returns how long to wait before the next stream. Workers with tasks go first.
func (w *worker) pause(failures int, err *Error) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case len(w.runs) > 0:
		return backoff(failures, 0, busyBackoffMax)
	case failures == 0 && w.spread > 0:
		return rand.N(w.spread)
	case err.blamesHost():
		return backoff(failures, 0, backoffMax)
	}
	return backoff(failures, err.RetryAfter, backoffMax)
}

// stream works at one host, and returns why that has ended.
func (w *worker) stream(link *link) *Error {
	ctx, cancel := context.WithCancelCause(w.ctx)
	var replies watchedReader
	go replies.watch(ctx, cancel)

	// The transport notices a cancel only when its read of the body returns.
	body, requests := io.Pipe()
	context.AfterFunc(ctx, func() { requests.CloseWithError(context.Cause(ctx)) })

	// The sender must be gone before the next stream begins, or it could take news that are meant for that one.
	senderDone := make(chan struct{})
	go func() {
		defer close(senderDone)
		w.send(ctx, link, requests, &replies)
	}()
	defer func() { <-senderDone }()
	defer cancel(nil)

	// An old token that has just been revoked would end the worker.
	w.hosts.target.expireToken()
	header := http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	response, failure := link.post(ctx, "Workers/Work", header, body)
	if failure != nil {
		return failure
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return unreachable(link.address, "the answer "+response.Status+" is not from z4")
	}

	replies.source = response.Body
	for {
		reply, err := wire.ReadReply(&replies)
		if err == io.EOF {
			return statusOf(link.address, response)
		} else if err != nil {
			return unreachable(link.address, cmp.Or(context.Cause(ctx), err))
		}

		replies.quietTicks.Store(int64(reply.Quiet / watchEvery))
		for _, warning := range w.obey(reply) {
			w.logger.Warn("z4: " + warning)
		}
	}
}

func (w *worker) send(ctx context.Context, link *link, requests io.Writer, replies *watchedReader) {
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()

	request := w.greeting()
	var isGoodbye bool
	for {
		if _, err := requests.Write(request.Frame()); err != nil || isGoodbye {
			return
		}

		for mustSend := false; !mustSend; {
			select {
			case <-ctx.Done():
				return
			case <-beat.C:
				w.hosts.refresh(link)
				mustSend = replies.quietTicks.Load() <= 0
			case <-w.hasNews:
				// Handlers that are ready to run go first, so that their outcomes share this message.
				runtime.Gosched()
				mustSend = true
			}
		}
		request, isGoodbye = w.news()
	}
}

// statusOf reads the status of a stream that has ended. If there was no message, it is in the headers.
func statusOf(address string, response *http.Response) *Error {
	get := func(name string) string { return cmp.Or(response.Trailer.Get(name), response.Header.Get(name)) }
	code, _ := strconv.Atoi(get("Grpc-Status"))
	if code == 0 {
		return unreachable(address, "it has ended the stream")
	}

	message, _ := url.PathUnescape(get("Grpc-Message"))
	failure := wire.Failure{Code: code, Message: cmp.Or(message, address+" answered "+codes[code].name)}
	failure.AddStatus(decodeDetail(get("Grpc-Status-Details-Bin")))
	if failure.Reason == "" {
		// All errors of z4 have a reason. A proxy without a route says UNIMPLEMENTED, which must not end the worker.
		return unreachable(address, "the answer is not from z4: "+failure.Message)
	}
	return fromFailure(failure)
}

// watchedReader notices silence. Any byte counts, because a large message can take long on a slow network.
type watchedReader struct {
	source      io.Reader
	silentTicks atomic.Int64
	quietTicks  atomic.Int64 // what is left of WorkReply.quiet_seconds, if positive
}

func (r *watchedReader) Read(into []byte) (int, error) {
	defer r.silentTicks.Store(0)
	return r.source.Read(into)
}

// watch counts ticks and not time, so that a pause of our own process is not held against the host.
func (r *watchedReader) watch(ctx context.Context, cancel context.CancelCauseFunc) {
	for sleep(ctx, watchEvery) {
		isQuiet := r.quietTicks.Add(-1) >= 0
		if !isQuiet && r.silentTicks.Add(1) >= int64(silenceMax/watchEvery) {
			cancel(errSilent)
		}
	}
}

// How a call is made: its deadline, its retries, and when to ask another host.

package z4

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

const (
	// backoffMin is the first wait after a failure, and backoffMax the longest.
	backoffMin = 20 * time.Millisecond
	backoffMax = 2 * time.Second
	// firstAttemptMax limits the first attempt of a call that another host could repeat. One that is cut off would
	// use up all the time. The next attempt gets all that is left, because the call may just be slow.
	firstAttemptMax = 2500 * time.Millisecond
	// repeatMax is safely below the ten minutes for which a server knows a request id.
	repeatMax = 9 * time.Minute
)

// effect decides after which failures a call may be repeated.
type effect int

const (
	writesOnce effect = iota // only if nothing was done, because the second answer could be another one
	writes                   // always, because it changes nothing the second time
	reads                    // always
)

// object is a JSON object. A server refuses fields that it does not know, so we send only what the user has set.
type object = map[string]any

type call struct {
	method    string
	request   any
	effect    effect
	requestID string
	wait      time.Duration // how long the server may hold its answer back
	push      *batchedPush  // set if the first attempt may share a request
}

// do makes a call until it is answered, or cannot be answered, or its time is up.
func (c *Client) do(caller context.Context, call call, reply any) error {
	if err := caller.Err(); err != nil {
		return err
	}
	body, err := json.Marshal(call.request)
	if err != nil {
		return invalid("the request cannot be written as JSON: %v", err)
	}

	timeout := c.config.Timeout + call.wait
	if call.requestID != "" {
		timeout = min(timeout, repeatMax)
	}
	ctx, cancel := context.WithTimeout(caller, timeout)
	defer cancel()

	var last, doubt *Error
	for failures := 0; ; failures++ {
		link, err := c.hosts.link(ctx)
		hasOthers := len(c.hosts.known()) > 1
		if link != nil {
			limit := timeout
			if failures == 0 && call.mayCutShort() && hasOthers {
				limit = firstAttemptMax
			}
			send := func(timeout time.Duration) *Error { return link.call(ctx, timeout, call.method, body, reply) }
			if failures == 0 && call.push != nil {
				err = link.push(ctx, limit, call.push, send)
			} else {
				err = send(limit)
			}
			c.judge(caller, link, err)
		}
		if err == nil {
			return nil
		}

		// An attempt that the deadline has cut short says less than the one before it.
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if err.Kind == ErrCheckFirst {
			doubt = err
		}
		mayRepeat := errors.Is(err, ErrTryAgain) || err.Kind == ErrCheckFirst && call.effect != writesOnce

		// If a host speaks only of itself, the next one need not wait as long as it says.
		asked := err.RetryAfter
		if hasOthers && err.blamesHost() {
			asked = 0
		}
		if !mayRepeat || !sleep(ctx, backoff(failures, asked, backoffMax)) {
			return call.failure(*last, doubt, caller.Err())
		}
	}
}

// judge ends the use of a link, and learns from the attempt. A caller that has given up says nothing about the host.
func (c *Client) judge(caller context.Context, link *link, err *Error) {
	defer link.Close()

	if err == nil {
		c.hosts.refresh(link)
	} else if err.blamesHost() && caller.Err() == nil {
		c.hosts.leave(link)
	}
}

// mayCutShort reports whether a slow attempt may give way to another one.
func (call call) mayCutShort() bool {
	isLongPoll := call.method == "Tasks/WaitTask" || call.method == "Events/ListEvents"
	return call.effect != writesOnce && !isLongPoll
}

// failure returns the error of a call that is given up. A doubt comes from an attempt that may have taken effect.
func (call call) failure(last Error, doubt *Error, cause error) error {
	last.cause = cause
	isAnswer := !last.blamesHost() && !errors.Is(&last, ErrTryAgain)
	if doubt == nil || isAnswer {
		return &last
	}

	if doubt.Message != last.Message {
		last.Message = doubt.Message + "; another attempt: " + last.Message
	}
	last.Kind, last.Reason = ErrCheckFirst, doubt.Reason
	if call.effect == reads {
		last.Kind = ErrTryAgain
	}

	if call.method == createTask {
		last.Message += fmt.Sprintf("; to create it only once, repeat the push with z4.RequestID(%q)", call.requestID)
		last.Metadata = map[string]string{"requestId": call.requestID}
	} else if call.method == openBatch {
		last.Message += fmt.Sprintf("; to open it only once, repeat the call with the RequestID %q", call.requestID)
		last.Metadata = map[string]string{"requestId": call.requestID}
	}
	return &last
}

// backoff returns how long to wait: twice as long each time, half of it random, and at least what the server has asked.
func backoff(failures int, asked, longest time.Duration) time.Duration {
	least := max(asked, min(backoffMin<<min(failures, 16), longest)/2)
	return least + rand.N(least)
}

// sleep reports whether the context is still alive after the wait.
func sleep(ctx context.Context, wait time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(wait):
	}
	return ctx.Err() == nil
}

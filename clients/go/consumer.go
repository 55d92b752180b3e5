// A consumer is one call of Consume: a handler with its queues and slots. This file has its options, and how it stops.

package z4

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"z4/internal/wire"
)

const (
	defaultConcurrency  = 16
	defaultDrainTimeout = 30 * time.Second
	// The server's limits. We check them here, so that the mistake is reported even if no host can be reached.
	placesMax = 10_000
	leaseMin  = 100 * time.Millisecond
	leaseMax  = 12 * time.Hour
	// confirmMax is how long a stopping consumer waits for the next confirmation. That outlasts an election, or a
	// proxy that needs ten seconds to restart.
	confirmMax = 15 * time.Second
)

// Source is a queue, and its share of a consumer's slots.
type Source struct {
	// Queue is a name, or a pattern such as "mail/*". New queues that match are found within two seconds.
	Queue string
	// Rank orders the queues. Those with a lower rank go first.
	Rank uint32
	// Weight is the share among the queues of the same rank. 0 means 1.
	Weight uint32
}

// Queues returns sources that take equal turns.
func Queues(names ...string) []Source {
	sources := make([]Source, len(names))
	for index, name := range names {
		sources[index].Queue = name
	}
	return sources
}

// A ConsumeOption sets something about a consumer.
type ConsumeOption func(*consumer)

// Concurrency says how many tasks run at the same time, each in its own goroutine. The default is 16.
func Concurrency(slots int) ConsumeOption {
	return func(c *consumer) { c.Concurrency = slots }
}

// Hold limits the tasks that are leased for the consumer, including those that run. The default is four times the
// concurrency, and at least 256. Only tasks that will begin soon are fetched ahead.
func Hold(tasks int) ConsumeOption {
	return func(c *consumer) { c.Hold = tasks }
}

// Name sets the name that is shown with the consumer's tasks. The default names the machine and the process.
func Name(name string) ConsumeOption {
	return func(c *consumer) { c.Name = name }
}

// LeaseDuration says how long the process may be silent before it loses its tasks. It does not limit a handler. The
// default is the queue's setting.
func LeaseDuration(duration time.Duration) ConsumeOption {
	return func(c *consumer) { c.LeaseDuration = &duration }
}

// DrainTimeout says how long running handlers may go on when the consumer stops. The default is 30 seconds.
func DrainTimeout(timeout time.Duration) ConsumeOption {
	return func(c *consumer) { c.drainTimeout = timeout }
}

// OnReady calls ready once, in its own goroutine, when all queues of the consumer are open.
func OnReady(ready func()) ConsumeOption {
	return func(c *consumer) { c.onReady = sync.OnceFunc(ready) }
}

// Consume calls the handler for each task of some queues. It outlasts changes of leader and outages of any length.
//
// When ctx ends or the client is closed, it begins no more tasks, lets the running ones finish, and returns nil. So
// the context of a handler has the values of ctx, but does not end with it. After the [DrainTimeout], the tasks that
// still run are given back, their contexts end, and Consume does not wait for their goroutines.
//
// It returns an error only if trying again cannot help, as with a wrong token. It also logs that error, because
// `go client.Consume(…)` would drop it.
func (c *Client) Consume(ctx context.Context, sources []Source, handler Handler, options ...ConsumeOption) error {
	err := c.consume(ctx, sources, handler, options)
	if err != nil {
		c.config.Logger.ErrorContext(ctx, "z4: the worker has failed", "queues", sources, "error", err)
	}
	return err
}

func (c *Client) consume(ctx context.Context, sources []Source, handler Handler, options []ConsumeOption) error {
	consumer, err := newConsumer(ctx, c, sources, handler, options)
	if err != nil {
		return err
	}
	if mux, isMux := handler.(*Mux); isMux {
		atomic.AddInt32(&mux.consumers, 1)
		defer atomic.AddInt32(&mux.consumers, -1)
	}
	if c.config.Middleware != nil {
		consumer.handler = c.config.Middleware(handler)
	}
	if ctx.Err() != nil {
		return nil
	}

	worker := c.join(consumer)
	if worker == nil {
		return clientClosed()
	}
	defer c.consumers.Done()

	select {
	case <-ctx.Done():
	case <-c.closing.Done():
	case <-consumer.stopping:
	}

	worker.locked(func() { worker.drain(consumer, nil) })
	worker.await(consumer, consumer.drainTimeout, func() bool { return consumer.running == 0 })
	worker.giveBack(consumer)
	worker.awaitConfirmations(consumer)
	return worker.remove(consumer)
}

// join adds a consumer to the client's worker, which it starts if needed. It returns nil if the client is closed.
func (c *Client) join(consumer *consumer) *worker {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing.Err() != nil {
		return nil
	}

	if c.worker == nil || !c.worker.add(consumer) {
		c.worker = newWorker(c.hosts.forWorker(), c.config.Logger)
		c.worker.add(consumer)
		go c.worker.stayConnected()
	}
	c.consumers.Add(1)
	return c.worker
}

// consumer is guarded by the mutex of its worker.
type consumer struct {
	wire.Handler
	client       *Client
	handler      Handler
	values       context.Context // the parent of its handlers' contexts
	drainTimeout time.Duration
	onReady      func()

	waiting  []*run        // runs without a slot, oldest first; some may have been given back
	running  int           // slots that are taken
	kept     int           // its runs in worker.runs
	err      error         // why it cannot work
	stopping chan struct{} // closed when Draining is set
	changed  wakeup        // for running, kept and err
}

func newConsumer(
	ctx context.Context, client *Client, sources []Source, handler Handler, options []ConsumeOption,
) (*consumer, error) {
	c := &consumer{
		client:       client,
		Handler:      wire.Handler{Concurrency: defaultConcurrency},
		handler:      handler,
		values:       context.WithoutCancel(ctx),
		drainTimeout: defaultDrainTimeout,
		stopping:     make(chan struct{}),
		changed:      make(wakeup, 1),
	}
	for _, source := range sources {
		c.Sources = append(c.Sources, wire.Source(source))
	}
	for _, option := range options {
		option(c)
	}

	switch lease := c.LeaseDuration; {
	case handler == nil:
		return nil, invalid("the handler is nil; give a z4.HandlerFunc or a *z4.Mux")
	case len(sources) == 0:
		return nil, invalid("the worker has no queue; name at least one")
	case c.Concurrency < 1 || c.Concurrency > placesMax:
		return nil, invalid("Concurrency cannot be %d; give 1 to %d", c.Concurrency, placesMax)
	case c.Hold < 0 || c.Hold > placesMax:
		return nil, invalid("Hold cannot be %d; give 1 to %d", c.Hold, placesMax)
	case lease != nil && (*lease < leaseMin || *lease > leaseMax):
		return nil, invalid("LeaseDuration cannot be %v; give %v to %v", *lease, leaseMin, leaseMax)
	}
	client.warnOfMissingUnit("DrainTimeout", c.drainTimeout)

	// An application's handler that embeds a Mux inherits its method, but may run more types than the Mux knows.
	isOurs := withoutPointers(reflect.TypeOf(handler)).PkgPath() == reflect.TypeFor[Mux]().PkgPath()
	var err error
	if selective, isSelective := handler.(selectiveHandler); isSelective && isOurs {
		c.TaskTypes, err = selective.taskTypes()
	}
	return c, err
}

// stopsWithin reports whether the consumer is stopping, or begins to within this time. It needs no lock.
func (c *consumer) stopsWithin(timeout time.Duration) bool {
	select {
	case <-c.stopping:
		return true
	case <-time.After(timeout):
		return false
	}
}

// wakeup tells one goroutine that it should look again. It has room for one signal.
type wakeup chan struct{}

func (w wakeup) signal() {
	select {
	case w <- struct{}{}:
	default:
	}
}

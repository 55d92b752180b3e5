// The calls that create, change, pause, purge and delete queues.

package z4

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"
)

// QueueConfig has the settings of a queue, and says whether it is paused.
type QueueConfig struct {
	Name string
	// Settings has those that were made for this queue.
	Settings QueueSettings
	// Effective has those that apply: the queue's own, else those of policies, else the defaults.
	Effective QueueSettings
	// Sources says where each setting that is not a default comes from: "queue", or the pattern of a policy. Its keys
	// are like "max_attempts".
	Sources map[string]string
	// ETag changes whenever the settings do.
	ETag string
	// Pause is nil unless the queue is paused.
	Pause *Pause
}

// Pause says why a queue is paused.
type Pause struct {
	Note, Author string
	At           time.Time
	Until        time.Time // if a breaker has paused the queue: when it tries a delivery again
}

// SetQueueOptions has the options of [Client.SetQueue].
type SetQueueOptions struct {
	// Create creates a missing queue, so that a program can call SetQueue whenever it starts.
	Create bool
	// ETag makes the call fail with [ErrReadAgain] if the settings have changed since [Client.GetQueue] returned it.
	ETag string
	// Reset removes settings, so that their defaults apply again. The names are like "maxAttempts",
	// "max_attempts" or "groups.rate".
	Reset []string
}

// PurgeState selects the tasks for [Client.PurgeQueue].
type PurgeState string

// The states that can be purged.
const (
	PurgeWaiting  PurgeState = "waiting" // scheduled or due
	PurgeLeased   PurgeState = "leased"
	PurgeDead     PurgeState = "dead"
	PurgeFinished PurgeState = "finished" // done, cancelled or expired, and kept
)

// CreateQueue creates a queue, and fails with [ErrAlreadyExists] if it exists. A queue with the default settings need
// not be created, because its first task does that.
func (c *Client) CreateQueue(ctx context.Context, queue string, settings QueueSettings) (*QueueConfig, error) {
	request := object{"queue": queue, "settings": writeSettings(&settings)}
	return c.configure(ctx, call{method: "Queues/CreateQueue", request: request})
}

// SetQueue changes the settings that are not zero, and leaves the others as they are. Retry, Rate, Breaker and
// Retention are each replaced as a whole, so their zero fields go back to the defaults.
//
// A call that changes Webhook, WebhookHosts or WebhookSecret may make a secret, so it is not repeated if its response
// is lost. It then fails with [ErrCheckFirst].
func (c *Client) SetQueue(
	ctx context.Context, queue string, settings QueueSettings, options SetQueueOptions,
) (*QueueConfig, error) {
	fields := writeSettings(&settings)

	// Naming "groups" as a whole would remove the group settings that were not given.
	paths := slices.DeleteFunc(slices.Sorted(maps.Keys(fields)), func(name string) bool { return name == "groups" })
	for name := range valueOr(fields, "groups", object{}) {
		paths = append(paths, "groups."+name)
	}
	for _, name := range options.Reset {
		paths = append(paths, camelCase(name))
	}

	request := object{"queue": queue, "settings": fields, "allowMissing": options.Create, "etag": options.ETag}
	setNonZero(request, "updateMask", strings.Join(paths, ","))
	update := call{method: "Queues/UpdateQueue", request: request}

	// A second attempt would find the ETag changed by the first, or replace a secret that nobody has seen.
	if options.ETag == "" && !slices.ContainsFunc(paths, mayMakeSecret) {
		update.effect = writes
	}
	return c.configure(ctx, update)
}

func mayMakeSecret(path string) bool {
	return slices.Contains([]string{"webhook", "webhookHosts", "webhookSecret", "*"}, path)
}

// GetQueue returns the settings of a queue, and whether it is paused.
func (c *Client) GetQueue(ctx context.Context, queue string) (*QueueConfig, error) {
	return c.configure(ctx, call{method: "Queues/GetQueueSettings", request: object{"queue": queue}, effect: reads})
}

// DeleteQueue deletes a queue with its settings. It fails with [ErrReadAgain] if the queue has tasks; purge it first.
func (c *Client) DeleteQueue(ctx context.Context, queue string) error {
	return c.Call(ctx, "Queues/DeleteQueue", object{"queue": queue}, nil)
}

// PauseQueue stops the deliveries of a queue, with a note that says why. Tasks can still be pushed, and running tasks
// continue.
func (c *Client) PauseQueue(ctx context.Context, queue, note string) error {
	request := object{"queue": queue, "note": note}
	return c.do(ctx, call{method: "Queues/PauseQueue", request: request, effect: writes}, nil)
}

// ResumeQueue starts the deliveries of a paused queue again.
func (c *Client) ResumeQueue(ctx context.Context, queue string) error {
	return c.do(ctx, call{method: "Queues/ResumeQueue", request: object{"queue": queue}, effect: writes}, nil)
}

// PurgeQueue deletes the tasks in one or more states, and returns how many it has deleted, even after an error.
func (c *Client) PurgeQueue(ctx context.Context, queue string, state PurgeState, more ...PurgeState) (int64, error) {
	var states []string
	for _, each := range append([]PurgeState{state}, more...) {
		states = append(states, longName("PURGE_STATE_", each))
	}

	type page struct {
		pageToken
		Purged int64 `json:",string"`
	}
	var purged int64
	for reply, err := range pages[page](ctx, c, "Queues/PurgeQueue", object{"queue": queue, "states": states}) {
		if err != nil {
			return purged, err
		}
		purged += reply.Purged
	}
	return purged, nil
}

// configure makes a call that returns the settings of a queue.
func (c *Client) configure(ctx context.Context, call call) (*QueueConfig, error) {
	c.warnOfMissingUnits(call.request.(object))

	var config QueueConfig
	var reply struct {
		Config struct {
			*QueueConfig
			Queue               string
			Settings, Effective settingsReader
		}
	}
	reply.Config.QueueConfig = &config
	reply.Config.Settings = settingsReader{&config.Settings}
	reply.Config.Effective = settingsReader{&config.Effective}
	if err := c.do(ctx, call, &reply); err != nil {
		return nil, err
	}

	config.Name = reply.Config.Queue
	return &config, nil
}

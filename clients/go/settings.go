// The settings of a queue, and their JSON. Each struct lists its fields once, for both writing and reading.

package z4

import (
	"cmp"
	"encoding/json"
	"reflect"
	"strings"
	"time"
)

// QueueSettings has the settings of a queue. A zero field is not set, so policies decide, and then the default. A field
// is a pointer if zero is a possible setting.
type QueueSettings struct {
	LeaseDuration time.Duration // for consumers that do not ask for one; 30 seconds by default
	TimeLimit     time.Duration // how long one attempt may take
	TakeoverDelay time.Duration // how soon after a disconnect a worker loses its tasks

	Retry               *RetryPolicy // how long to wait after a failure
	MaxAttempts         int          // how many failures make a task dead; 20 by default
	NonRetryableReasons []string     // a failure for exactly one of these reasons makes a task dead at once
	DeadLetterQueue     string       // where tasks move when they die; by default, they stay
	Breaker             *Breaker     // pauses the queue if nearly all deliveries fail

	Retention     *Retention    // by default, the latest 10,000 finished tasks are kept for up to a day
	DeadRetention time.Duration // how long dead tasks are kept; forever by default
	DefaultTTL    time.Duration // how long after its due time a task expires
	EventsKept    *int64        // how many events are kept; none by default
	Retroactive   *bool         // whether a new MaxAttempts and a longer DefaultTTL also apply to existing tasks

	DefaultPriority *uint8         // 128 by default
	Ageing          time.Duration  // a waiting task becomes one step more urgent each time that this has passed
	MaxBacklog      int64          // how many tasks can wait or run; further tasks are refused
	Rate            *Rate          // limits the deliveries
	Concurrency     int            // how many tasks can run at the same time
	Groups          *GroupSettings // the defaults for each group

	LatencyTarget           time.Duration     // how long a due task may wait before z4 raises an alert
	ToleratedFailurePercent *int              // how many tasks may fail or expire without an alert; 25 by default
	Labels                  map[string]string // the labels of the queue itself, which are replaced as a whole

	Webhook        string        // the URL to which z4 posts each task
	WebhookHosts   string        // the hosts that a task may name in its label z4.webhook.url, separated by commas
	WebhookTimeout time.Duration // 30 seconds by default
	WebhookSecret  string        // "whsec_…" or "new"; only the call that makes a secret returns it
	WebhookHeaders string        // one "Name: value" on each line; reads show "(hidden)"
}

// GroupSettings has the limits and the weight of a group.
type GroupSettings struct {
	Concurrency int   // how many of its tasks can run at the same time
	Rate        *Rate // limits its deliveries
	Weight      int   // its share of the deliveries, 1 to 1,000; 1 by default
	Serial      *bool // whether it runs one task at a time, in strict order
}

// Rate limits deliveries.
type Rate struct {
	PerSecond float64 // on average
	Burst     int     // at once; by default, those of one second
}

// Retention says which finished tasks are kept. With the zero value, none are.
type Retention struct {
	Age   time.Duration
	Count int64 // no limit by default
}

// Breaker pauses a queue for CoolDown if FailurePercent of at least MinDeliveries within Window have failed. The
// defaults are 95% of 20 deliveries, and a minute for both durations.
type Breaker struct {
	MinDeliveries, FailurePercent int
	Window, CoolDown              time.Duration
}

// settingsTable is a struct of settings.
type settingsTable interface {
	// fields returns a pointer to each field, by its name in the API.
	fields() object
}

func (s *QueueSettings) fields() object {
	return object{
		"leaseDuration": &s.LeaseDuration, "timeLimit": &s.TimeLimit, "takeoverDelay": &s.TakeoverDelay,
		"retry": &s.Retry, "maxAttempts": &s.MaxAttempts, "nonRetryableReasons": &s.NonRetryableReasons,
		"deadLetterQueue": &s.DeadLetterQueue, "breaker": &s.Breaker,
		"retention": &s.Retention, "deadRetention": &s.DeadRetention, "defaultTtl": &s.DefaultTTL,
		"eventsKept": &s.EventsKept, "retroactive": &s.Retroactive,
		"defaultPriority": &s.DefaultPriority, "ageing": &s.Ageing, "maxBacklog": &s.MaxBacklog, "rate": &s.Rate,
		"concurrency": &s.Concurrency, "groups": &s.Groups,
		"latencyTarget": &s.LatencyTarget, "toleratedFailurePercent": &s.ToleratedFailurePercent, "labels": &s.Labels,
		"webhook": &s.Webhook, "webhookHosts": &s.WebhookHosts, "webhookTimeout": &s.WebhookTimeout,
		"webhookSecret": &s.WebhookSecret, "webhookHeaders": &s.WebhookHeaders,
	}
}

func (s *GroupSettings) fields() object {
	return object{"concurrency": &s.Concurrency, "rate": &s.Rate, "weight": &s.Weight, "serial": &s.Serial}
}

func (r *Rate) fields() object { return object{"perSecond": &r.PerSecond, "burst": &r.Burst} }

func (r *Retention) fields() object { return object{"age": &r.Age, "count": &r.Count} }

func (b *Breaker) fields() object {
	return object{
		"minDeliveries": &b.MinDeliveries, "failurePercent": &b.FailurePercent,
		"window": &b.Window, "coolDown": &b.CoolDown,
	}
}

// writeSettings returns the fields that are set, in the API's form.
func writeSettings(table settingsTable) object {
	fields := object{}
	for name, pointer := range table.fields() {
		field := reflect.ValueOf(pointer).Elem()
		if field.IsZero() {
			continue
		}

		switch value := field.Interface().(type) {
		case time.Duration:
			fields[name] = seconds(value)
		case []string:
			fields[name] = object{"reasons": value}
		case map[string]string:
			fields[name] = object{"pairs": value}
		case *RetryPolicy:
			fields[name] = value.toAPI()
		case settingsTable:
			fields[name] = writeSettings(value)
		default:
			fields[name] = value
		}
	}
	return fields
}

// settingsReader fills a struct of settings from the API's JSON. It skips the settings of newer servers.
type settingsReader struct{ table settingsTable }

func (r *settingsReader) UnmarshalJSON(data []byte) error {
	var values map[string]json.RawMessage
	if err := json.Unmarshal(data, &values); err != nil {
		return err
	}

	for name, pointer := range r.table.fields() {
		if values[name] == nil {
			continue
		}
		if err := readSetting(values[name], reflect.ValueOf(pointer).Elem()); err != nil {
			return err
		}
	}
	return nil
}

func readSetting(data []byte, field reflect.Value) error {
	if field.Kind() == reflect.Pointer {
		field.Set(reflect.New(field.Type().Elem()))
		field = field.Elem()
	}

	switch into := field.Addr().Interface().(type) {
	case *time.Duration:
		return json.Unmarshal(data, (*seconds)(into))
	case *int64:
		// Protobuf's JSON puts 64-bit integers in quotes.
		return json.Unmarshal([]byte(strings.Trim(string(data), `"`)), into)
	case *[]string:
		*into = []string{}
		return json.Unmarshal(data, &struct{ Reasons *[]string }{into})
	case *map[string]string:
		*into = map[string]string{}
		return json.Unmarshal(data, &struct{ Pairs *map[string]string }{into})
	case *RetryPolicy:
		return readRetryPolicy(data, into)
	case settingsTable:
		return json.Unmarshal(data, &settingsReader{into})
	default:
		return json.Unmarshal(data, into)
	}
}

func readRetryPolicy(data []byte, into *RetryPolicy) error {
	var policy struct {
		InitialDelay, MaxDelay *seconds
		MultiplierPercent      float64
		JitterPercent          *float64
	}
	if err := json.Unmarshal(data, &policy); err != nil {
		return err
	}

	if delay := policy.InitialDelay; delay != nil {
		into.InitialDelay = cmp.Or(delay.Duration(), noDelay)
	}
	if delay := policy.MaxDelay; delay != nil {
		into.MaxDelay = cmp.Or(delay.Duration(), noDelay)
	}
	into.Multiplier = policy.MultiplierPercent / 100
	if percent := policy.JitterPercent; percent != nil {
		// In a RetryPolicy, zero means the default, and a negative number means none.
		into.Jitter = cmp.Or(*percent/100, -1)
	}
	return nil
}

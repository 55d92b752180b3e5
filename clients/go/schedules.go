// Periodic tasks. A program declares all of its schedules at once, so that one which has left the code stops.

package z4

import (
	"context"
	"fmt"
	"time"
)

// Overlap says what a schedule does if its last task is still open when the next one is due.
type Overlap string

// The overlap policies.
const (
	OverlapSkip           Overlap = "skip"            // create no task this time
	OverlapAllow          Overlap = "allow"           // create it anyway
	OverlapBufferOne      Overlap = "buffer_one"      // create it when the open one has ended
	OverlapCancelPrevious Overlap = "cancel_previous" // cancel the open one
)

// Times says when a schedule creates tasks. Only Cron is needed.
type Times struct {
	// Cron is an expression such as "0 9 * * mon-fri", "@daily" or "@every 90s".
	Cron string
	// TimeZone is a name such as "Europe/Berlin". The default is UTC.
	TimeZone string
	// StartAt and EndAt limit the time in which tasks are created.
	StartAt, EndAt time.Time
	// Overlap is [OverlapSkip] by default.
	Overlap Overlap
	// CatchUpWindow says how late a task may still be created after an outage. The default is an hour.
	CatchUpWindow time.Duration
	// Jitter delays each task by a random time up to this long.
	Jitter time.Duration
}

// Schedule describes a periodic task. Make it with [Queue.Schedule].
type Schedule struct {
	request object
	err     error
}

// ScheduleName names a schedule.
type ScheduleName struct{ Queue, Name string }

// Declared says what [Client.DeclareSchedules] has changed.
type Declared struct{ Created, Updated, Deleted []ScheduleName }

// Schedule describes a periodic task of this queue. It has no effect until you pass it to [Client.DeclareSchedules].
func (q *Queue[T]) Schedule(name string, times Times, data T, options ...PushOption) Schedule {
	task, err := q.newTask(data, options, nil)
	if err != nil {
		return Schedule{err: fmt.Errorf("schedule %s: %w", name, err)}
	}

	fields := object{"cron": times.Cron, "task": task}
	setNonZero(fields, "timeZone", times.TimeZone)
	setNonZero(fields, "startAt", times.StartAt.UTC())
	setNonZero(fields, "endAt", times.EndAt.UTC())
	setNonZero(fields, "catchUpWindow", seconds(times.CatchUpWindow))
	setNonZero(fields, "jitter", seconds(times.Jitter))
	if times.Overlap != "" {
		fields["overlap"] = longName("OVERLAP_POLICY_", times.Overlap)
	}
	q.client.warnOfMissingUnits(fields)
	return Schedule{request: object{"queue": q.name, "name": name, "schedule": fields}}
}

// DeclareSchedules makes these the only schedules of a set, which is usually named after the program. It creates the
// missing ones, changes those that differ, and deletes the others. Each copy of a program can do so when it starts.
func (c *Client) DeclareSchedules(ctx context.Context, set string, schedules ...Schedule) (*Declared, error) {
	requests := []object{}
	for _, schedule := range schedules {
		if schedule.err != nil {
			return nil, schedule.err
		}
		requests = append(requests, schedule.request)
	}

	var declared Declared
	request := object{"set": set, "schedules": requests}
	err := c.do(ctx, call{method: "Schedules/DeclareSchedules", request: request, effect: writes}, &declared)
	if err != nil {
		return nil, err
	}
	return &declared, nil
}

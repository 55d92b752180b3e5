// Queue settings, lists and statistics, against a real server.

package z4_test

import (
	"fmt"
	"iter"
	"maps"
	"math"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"z4"
)

func pointer[T any](value T) *T { return &value }

func collect[T any](list iter.Seq2[T, error]) (all []T) {
	for item, err := range list {
		all = append(all, must(item, err))
	}
	return all
}

func TestAllSettingsAreReadAsTheyWereWritten(t *testing.T) {
	ctx, client, _ := start(t, z4.Config{})
	settings := z4.QueueSettings{
		LeaseDuration: time.Minute, TimeLimit: time.Hour, TakeoverDelay: 1500 * time.Millisecond,
		Retry:       &z4.RetryPolicy{InitialDelay: time.Second, MaxDelay: time.Minute, Multiplier: 1.5, Jitter: -1},
		MaxAttempts: 3, NonRetryableReasons: []string{"bad"}, DeadLetterQueue: "dead",
		Breaker:   &z4.Breaker{MinDeliveries: 5, FailurePercent: 50, Window: time.Minute, CoolDown: time.Hour},
		Retention: &z4.Retention{Age: time.Hour, Count: 7}, DeadRetention: time.Hour, DefaultTTL: time.Hour,
		EventsKept: pointer[int64](9), Retroactive: pointer(false), DefaultPriority: pointer[uint8](0),
		Ageing: time.Minute, MaxBacklog: 1 << 40, Rate: &z4.Rate{PerSecond: 0.5, Burst: 2}, Concurrency: 4,
		Groups: &z4.GroupSettings{
			Concurrency: 1, Rate: &z4.Rate{PerSecond: 2, Burst: 3}, Weight: 2, Serial: pointer(true),
		},
		LatencyTarget: time.Minute, ToleratedFailurePercent: pointer(0), Labels: map[string]string{"team": "shop"},
		Webhook: "https://shop.example/hook", WebhookHosts: "shop.example", WebhookTimeout: time.Minute,
		WebhookSecret: "new", WebhookHeaders: "A: b",
	}
	must(client.CreateQueue(ctx, "test", settings))
	is(t, failureOf(client.CreateQueue(ctx, "test", settings)), z4.ErrAlreadyExists)

	config := must(client.GetQueue(ctx, "test"))
	settings.WebhookSecret, settings.WebhookHeaders = "(hidden)", "(hidden)"
	if !reflect.DeepEqual(config.Settings, settings) {
		t.Fatalf("got %+v, want %+v", config.Settings, settings)
	}
	equal(t, config.Name+" "+config.Sources["max_attempts"], "test queue")
}

func TestSetQueueChangesOnlyWhatItIsGiven(t *testing.T) {
	ctx, client, _ := start(t, z4.Config{})
	first := z4.QueueSettings{MaxAttempts: 3, Concurrency: 4, Groups: &z4.GroupSettings{Weight: 2}}
	is(t, failureOf(client.SetQueue(ctx, "test", first, z4.SetQueueOptions{})), z4.ErrNotFound)
	created := must(client.SetQueue(ctx, "test", first, z4.SetQueueOptions{Create: true}))

	second := z4.QueueSettings{Groups: &z4.GroupSettings{Concurrency: 5}}
	options := z4.SetQueueOptions{ETag: created.ETag, Reset: []string{"maxAttempts"}}
	changed := must(client.SetQueue(ctx, "test", second, options))
	equal(t, *changed.Settings.Groups, z4.GroupSettings{Concurrency: 5, Weight: 2})
	equal(t, changed.Settings.Concurrency, 4)
	equal(t, fmt.Sprint(changed.Settings.MaxAttempts, changed.Effective.MaxAttempts), "0 20")
	is(t, failureOf(client.SetQueue(ctx, "test", first, options)), z4.ErrReadAgain)

	unchanged := must(client.SetQueue(ctx, "test", z4.QueueSettings{Groups: &z4.GroupSettings{}}, z4.SetQueueOptions{}))
	equal(t, reflect.DeepEqual(unchanged.Settings, changed.Settings), true)
	misspelled := z4.SetQueueOptions{Reset: []string{"attempts"}}
	is(t, failureOf(client.SetQueue(ctx, "test", second, misspelled)), z4.ErrFixRequest)
}

func TestAQueueIsListedPausedPurgedAndDeleted(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	must(queue.PushMany(ctx, make([]z4.NewTask[string], 1100)))
	must(queue.Push(ctx, "123", z4.Key("later"), z4.Delay(30*time.Minute)))

	all := client.Tasks(ctx, "test", z4.TaskQuery{})
	for range all {
		break
	}
	equal(t, len(collect(all)), 1101)
	for _, query := range []z4.TaskQuery{
		{State: z4.StateScheduled}, {Filter: `key = "later"`, Stale: true, IncludeFinished: true},
		{Since: time.Now().Add(10 * time.Minute), Before: time.Now().Add(time.Hour), OrderBy: "deliver_at desc"},
	} {
		found := collect(client.Tasks(ctx, "test", query))
		var data any
		is(t, found[0].Decode(&data), nil)
		equal(t, data, "123")
		equal(t, fmt.Sprintln(len(found), found[0].State, found[0].Metadata), "1 scheduled map[]\n")
	}

	equal(t, collect(client.Queues(ctx, "te"))[0].Waiting, 1101)
	equal(t, must(client.QueueCounts(ctx, "test")).OldestDueAt.IsZero(), false)
	for _, stats := range append(collect(client.AllQueueStats(ctx)), must(client.QueueStats(ctx, "test"))) {
		equal(t, fmt.Sprintln(stats.Queue, stats.Due, stats.DueIn60m, stats.CreatedTotal), "test 1100 1 1101\n")
	}

	is(t, client.PauseQueue(ctx, "test", "repairs"), nil)
	pause := must(client.GetQueue(ctx, "test")).Pause
	equal(t, fmt.Sprintln(pause.Note, pause.At.IsZero()), "repairs false\n")
	is(t, client.ResumeQueue(ctx, "test"), nil)
	equal(t, must(client.GetQueue(ctx, "test")).Pause, nil)

	is(t, client.DeleteQueue(ctx, "test"), z4.ErrReadAgain)
	equal(t, must(client.PurgeQueue(ctx, "test", z4.PurgeWaiting, z4.PurgeDead)), 1101)
	is(t, client.DeleteQueue(ctx, "test"), nil)
	is(t, failureOf(client.GetQueue(ctx, "test")), z4.ErrNotFound)
}

func TestStatisticsWithMissingShardsAreAnError(t *testing.T) {
	address := fakeHost(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"queues": [{"queue": "test"}], "shardsWithoutLeader": [2]}`)
	})
	client := must(z4.NewClient(z4.Config{URL: address, Getenv: func(string) string { return "" }}))
	defer client.Close()

	var errs []error
	for _, err := range client.AllQueueStats(t.Context()) {
		errs = append(errs, err)
	}
	equal(t, len(errs), 1)
	is(t, errs[0], z4.ErrTryAgain)
}

func TestAChangeThatMayMakeASecretIsNotRepeated(t *testing.T) {
	for _, test := range []struct {
		settings z4.QueueSettings
		reset    []string
		want     error
	}{
		{z4.QueueSettings{MaxAttempts: 3}, nil, nil},
		{z4.QueueSettings{Webhook: "https://shop.example"}, nil, z4.ErrCheckFirst},
		{z4.QueueSettings{WebhookHosts: "shop.example"}, nil, z4.ErrCheckFirst},
		{z4.QueueSettings{WebhookSecret: "new"}, nil, z4.ErrCheckFirst},
		{z4.QueueSettings{}, []string{"webhook_secret"}, z4.ErrCheckFirst},
	} {
		var calls atomic.Int32
		address := fakeHost(t, func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "UpdateQueue") && calls.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
			fmt.Fprint(w, "{}")
		})
		client := must(z4.NewClient(z4.Config{URL: address, Getenv: func(string) string { return "" }}))
		defer client.Close()

		_, err := client.SetQueue(t.Context(), "test", test.settings, z4.SetQueueOptions{Reset: test.reset})
		is(t, err, test.want)
	}
}

func TestSettingsThatWereReadCanBeWrittenBack(t *testing.T) {
	ctx, client, _ := start(t, z4.Config{})
	settings := object{"retry": object{"initialDelay": "0s", "maxDelay": "0s"}}
	is(t, client.Call(ctx, "Queues/CreateQueue", object{"queue": "test", "settings": settings}, nil), nil)
	must(client.SetQueue(ctx, "test", must(client.GetQueue(ctx, "test")).Settings, z4.SetQueueOptions{}))

	var reply struct {
		Config struct{ Settings struct{ Retry object } }
	}
	is(t, client.Call(ctx, "Queues/GetQueueSettings", object{"queue": "test"}, &reply), nil)
	equal(t, reply.Config.Settings.Retry["initialDelay"], "0s")
	equal(t, reply.Config.Settings.Retry["maxDelay"], "0s")
}

func TestResetTakesTheNamesInSources(t *testing.T) {
	ctx, client, _ := start(t, z4.Config{})
	settings := z4.QueueSettings{MaxAttempts: 3, DefaultTTL: time.Hour, Groups: &z4.GroupSettings{Weight: 2}}
	names := slices.Collect(maps.Keys(must(client.CreateQueue(ctx, "test", settings)).Sources))
	equal(t, len(must(client.SetQueue(ctx, "test", z4.QueueSettings{}, z4.SetQueueOptions{Reset: names})).Sources), 0)
}

func TestASettingOfAThousandYearsIsTheLongestDuration(t *testing.T) {
	ctx, client, _ := start(t, z4.Config{})
	settings := object{"deadRetention": "31536000000s"}
	is(t, client.Call(ctx, "Queues/CreateQueue", object{"queue": "test", "settings": settings}, nil), nil)
	config, err := client.GetQueue(ctx, "test")
	is(t, err, nil)
	equal(t, config.Settings.DeadRetention, math.MaxInt64)
}

// `limits URL` reads the cases of test_limits.py, and prints which ones the client accepts. It never commits.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"os"
	"strings"
	"time"

	_ "github.com/lib/pq"

	"z4"
)

type span struct{ time.Duration }

func (s *span) UnmarshalText(text []byte) (err error) {
	s.Duration, err = time.ParseDuration(string(text))
	return err
}

type testCase struct {
	Queue, Type, Group, Key, KeyPolicy, RequestID      string
	Delay, TTL, Keep, TimeLimit, KeyWindow, KeyMaxWait span
	Priority                                           uint8
	MaxAttempts                                        int
	Metadata                                           map[string]string
	Retry                                              struct {
		InitialDelay, MaxDelay           span
		MultiplierPercent, JitterPercent float64
	}
}

func (c testCase) option(name string) z4.PushOption {
	return map[string]z4.PushOption{
		"type":        z4.Type(c.Type),
		"group":       z4.Group(c.Group),
		"key":         z4.Key(c.Key),
		"keyPolicy":   z4.WithKeyPolicy(z4.KeyPolicy(strings.TrimPrefix(c.KeyPolicy, "KEY_POLICY_"))),
		"requestId":   z4.RequestID(c.RequestID),
		"delay":       z4.Delay(c.Delay.Duration),
		"ttl":         z4.TTL(c.TTL.Duration),
		"keep":        z4.Keep(c.Keep.Duration),
		"timeLimit":   z4.TimeLimit(c.TimeLimit.Duration),
		"keyWindow":   z4.KeyWindow(c.KeyWindow.Duration),
		"keyMaxWait":  z4.KeyMaxWait(c.KeyMaxWait.Duration),
		"priority":    z4.Priority(c.Priority),
		"maxAttempts": z4.MaxAttempts(c.MaxAttempts),
		"metadata":    z4.Metadata(c.Metadata),
		"retry": z4.WithRetry(z4.RetryPolicy{
			InitialDelay: c.Retry.InitialDelay.Duration,
			MaxDelay:     c.Retry.MaxDelay.Duration,
			Multiplier:   c.Retry.MultiplierPercent / 100,
			Jitter:       c.Retry.JitterPercent / 100,
		}),
	}[name]
}

func main() {
	client := must(z4.NewClient(z4.Config{URL: "127.0.0.1:1"}))
	tx := must(must(sql.Open("postgres", os.Args[1])).Begin())

	var cases []map[string]json.RawMessage
	must(0, json.NewDecoder(os.Stdin).Decode(&cases))
	accepted := make([]bool, len(cases))
	for i, fields := range cases {
		var given testCase
		if json.Unmarshal(must(json.Marshal(fields)), &given) != nil {
			continue // Go's types cannot express this case.
		}
		var options []z4.PushOption
		for name := range fields {
			options = append(options, given.option(name))
		}
		_, err := z4.NewQueue[int](client, given.Queue).PushTx(context.Background(), tx, 0, options...)
		accepted[i] = !errors.Is(err, z4.ErrFixRequest) && must(true, err)
	}
	must(0, json.NewEncoder(os.Stdout).Encode(accepted))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

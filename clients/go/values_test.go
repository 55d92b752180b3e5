// A value arrives intact, or is refused (ADR-0084). testing/conformance has the cases between languages.

package z4_test

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"testing"
	"time"

	"z4"
)

type mail struct {
	To string `json:"to"`
}

type address string

// received returns what a handler for T gets for a payload.
func received[T any](payload string) (data T, err error) {
	handler := z4.HandlerFunc[T](func(_ context.Context, task *z4.Task[T]) error {
		data = task.Data
		return nil
	})
	err = handler.Handle(context.Background(), &z4.Task[[]byte]{Data: []byte(payload)})
	return data, err
}

func failureOf[T any](_ T, err error) error { return err }

func TestAForeignPayloadIsNotAZeroValue(t *testing.T) {
	for _, payload := range []string{``, `null`, ` null `, `{}`, `{"cents": 5}`, `[]`, `ann`} {
		t.Run(payload, func(t *testing.T) { says(t, failureOf(received[mail](payload)), "cannot decode") })
	}
	says(t, failureOf(received[*mail](`{"cents": 5}`)), "cannot decode")
	says(t, failureOf(received[int](`null`)), "cannot decode")
	says(t, failureOf(received[time.Time](`null`)), "cannot decode")
}

func TestZeroValuesAndNewFieldsAreAccepted(t *testing.T) {
	type optional struct {
		Limit int `json:"limit,omitempty"`
	}
	type noArguments struct{}

	equal(t, must(received[mail](`{"to": "ann", "cc": "ben"}`)), mail{"ann"})
	equal(t, must(received[mail](`{"To": "", "cc": "ben"}`)), mail{})
	equal(t, must(received[struct{ mail }](`{"to": ""}`)).To, "")
	equal(t, must(received[optional](`{}`)), optional{})
	for _, payload := range []string{``, `null`, `{}`, `{"new": 1}`} {
		must(received[noArguments](payload))
	}
	for _, payload := range []string{``, `null`} {
		equal(t, must(received[*mail](payload)), nil)
		equal(t, must(received[any](payload)), nil)
	}
}

func TestLargeIntegersAreNotRounded(t *testing.T) {
	type event struct {
		Details map[string]any
		First   any
	}
	const payload = `{"Details":{"ids":[9007199254740993,-123456789012345678901234567890,2]},"First":1.5}`
	got := must(received[event](payload))
	equal(t, string(must(json.Marshal(got))), payload)

	// Other numbers keep the type that encoding/json gives them.
	equal(t, got.First, any(1.5))
	equal(t, got.Details["ids"].([]any)[2], any(2.0))
	says(t, failureOf(received[int64](`9223372036854775808`)), "cannot decode")
	says(t, failureOf(received[any](`9007199254740993 x`+"\xff")), "cannot decode")
}

func TestInvalidUnicodeIsNotReplaced(t *testing.T) {
	for _, payload := range []string{`{"to": "\ud800"}`, `{"to": "\udc00\ud800"}`, "{\"to\": \"\xff\"}"} {
		says(t, failureOf(received[mail](payload)), "Unicode")
	}
	equal(t, must(received[mail](`{"to": "\ud83d\ude00 \\ud800"}`)).To, `😀 \ud800`)
}

func TestANamedStringReadsTextAndJSON(t *testing.T) {
	equal(t, must(received[address](`"ann"`)), "ann")
	equal(t, must(received[address](`ann`)), "ann")
	says(t, failureOf(received[address](`{"to": "ann"}`)), "cannot decode")
}

func TestWhatJSONWouldChangeIsRefusedWithItsPath(t *testing.T) {
	type private struct{ to string }
	type node struct{ Next *node }
	cycle := &node{}
	cycle.Next = cycle

	ctx, client, _ := start(t, z4.Config{})
	queue := z4.NewQueue[any](client, "test")
	for want, value := range map[string]any{
		"payload is not valid UTF-8":       "\xff",
		"payload[1].To is not valid UTF-8": []mail{{"ann"}, {"\xff"}},
		"has a key that is not valid":      map[string]int{"\xff": 1},
		`payload["a"] is NaN`:              object{"a": math.NaN()},
		"no exported fields":               private{"ann"},
		`payload["error"]`:                 object{"error": errors.New("lost")},
		"big.Int":                          *big.NewInt(7),
		"payload[0] has the unsupported":   []any{func() {}},
		"cycle":                            cycle,
	} {
		t.Run(want, func(t *testing.T) { says(t, failureOf(queue.Push(ctx, value)), want) })
	}
	says(t, failureOf(queue.Push(ctx, 1, z4.Key("\xff"))), "UTF-8")
	must(queue.Push(ctx, object{"bytes": []byte{0xff}, "time": time.Now(), "big": big.NewInt(7), "none": struct{}{}}))
}

func TestAStringStaysAStringOnEveryPath(t *testing.T) {
	ctx, client, _ := start(t, z4.Config{})
	queue := z4.NewQueue[any](client, "test")
	got := make(chan *z4.Task[any], 1000)
	go queue.Consume(ctx, func(ctx context.Context, task *z4.Task[any]) error {
		got <- task
		if task.Type == "parent" {
			return task.FollowUp(queue.Prepare(ctx, task.Data))
		}
		return nil
	})

	for _, text := range []string{"123", "", "null", `"ann"`, "{", "ann"} {
		must(queue.Push(ctx, text, z4.Type("parent"), z4.Metadata(nil)))
		must(queue.PushMany(ctx, []z4.NewTask[any]{{Data: text}, {Data: address(text)}}))
		must(client.OpenBatch(ctx, "test", z4.BatchOptions{Tasks: []*z4.PreparedTask{queue.Prepare(ctx, text)}}))
		for range 5 {
			task := <-got
			equal(t, task.Data, any(text))
			equal(t, task.Metadata["z4-string"], "")
		}
	}

	must(client.DeclareSchedules(ctx, "set", queue.Schedule("s", z4.Times{Cron: "@every 1s"}, "7")))
	equal(t, (<-got).Data, any("7"))
}

func TestAStringWithoutRoomForItsLabelIsRefused(t *testing.T) {
	ctx, _, queue := start(t, z4.Config{})
	labels := map[string]string{}
	for number := range 64 {
		labels[strconv.Itoa(number)] = "x"
	}
	must(queue.Push(ctx, "ann", z4.Metadata(labels)))
	says(t, failureOf(queue.Push(ctx, "123", z4.Metadata(labels))), "z4-string")
}

func TestResultsKeepTheirValue(t *testing.T) {
	ctx, _, queue := start(t, z4.Config{})
	results := map[string]any{"ann": address("ann"), `"ann"`: `"ann"`, "123": "123", "null": (*mail)(nil)}
	go queue.Consume(ctx, func(_ context.Context, task *task) error {
		task.SetResult(results[task.Data])
		return nil
	})

	for want := range results {
		var got string
		is(t, must(queue.PushAndWait(ctx, want)).Decode(&got), nil)
		equal(t, got, want)
	}
	says(t, must(queue.PushAndWait(ctx, "null")).Decode(new(mail)), "null")
	equal(t, fmt.Sprint(must(queue.PushAndWait(ctx, "none")).Decode(new(any))), "<nil>")
}

// outboxRow stands in for a transaction, and keeps the values of the row.
type outboxRow []any

func (row *outboxRow) ExecContext(_ context.Context, _ string, values ...any) (sql.Result, error) {
	*row = values
	return nil, nil
}

func TestAnOutboxRowHasTheLabelOfItsString(t *testing.T) {
	queue := z4.NewQueue[string](must(z4.NewClient(z4.Config{URL: "127.0.0.1:1"})), "test")
	var row outboxRow
	must(queue.PushTx(t.Context(), &row, "123"))
	equal(t, fmt.Sprintf("%s %s", row[2], row[3]), `123 {"metadata":{"z4-string":"text"}}`)
}

func TestADebouncedPayloadGetsItsOwnLabel(t *testing.T) {
	ctx, client, _ := start(t, z4.Config{})
	queue := z4.NewQueue[any](client, "test", z4.Key("k"), z4.WithKeyPolicy(z4.KeyDebounce), z4.Delay(time.Hour))
	for _, value := range []any{1.0, "2", 3.0} {
		var got any
		is(t, must(client.Get(ctx, must(queue.Push(ctx, value)))).Decode(&got), nil)
		equal(t, got, value)
	}
}

// exactDocument asks for a json.Number everywhere.
type exactDocument map[string]any

func (d *exactDocument) UnmarshalJSON(data []byte) error {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	return decoder.Decode((*map[string]any)(d))
}

// plan is looked up by its name, so all tasks share its map.
type plan struct{ Limits object }

var sharedLimits = object{"seats": json.Number("5")}

func (p *plan) UnmarshalText([]byte) error {
	p.Limits = sharedLimits
	return nil
}

func TestWhatATypeDecodesItselfIsLeftAlone(t *testing.T) {
	type order struct {
		Document exactDocument
		Plans    map[string]plan
		Count    any
	}
	got := must(received[order](`{"Document":{"a":19.90},"Plans":{"a":"pro"},"Count":2,"At":1799000000000000001}`))
	equal(t, got.Document["a"], any(json.Number("19.90")))
	equal(t, sharedLimits["seats"], any(json.Number("5")))
	equal(t, got.Count, any(2.0))
}

func TestDecodingSkipsIgnoredFieldsAndEndsInACycle(t *testing.T) {
	type node struct {
		Left, Right *node
		Value       any
		Ignored     any `json:"-"`
	}
	root := &node{Ignored: json.Number("1")}
	stored := z4.StoredTask{Payload: []byte(`{"Value":2,"At":1799000000000000001}`)}
	is(t, stored.Decode(root), nil)
	equal(t, root.Ignored, any(json.Number("1")))

	root.Left, root.Right = root, root
	is(t, stored.Decode(root), nil)
	equal(t, root.Value, any(2.0))
}

func TestALargeFloatStaysAFloat(t *testing.T) {
	sent := object{"a": 1.7990000001234568e18}
	equal(t, must(received[object](string(must(json.Marshal(sent)))))["a"], sent["a"])
}

func TestACycleIsFoundLongBeforeTheDepthLimit(t *testing.T) {
	queue := z4.NewQueue[any](must(z4.NewClient(z4.Config{URL: "127.0.0.1:1"})), "test")
	list := []any{make([]int, 20_000), nil}
	list[1] = list
	says(t, failureOf(queue.PushTx(t.Context(), new(outboxRow), list)), "[1] contains a cycle")

	// A value that appears twice is no cycle, however deep it is.
	shared := object{"a": 1}
	var nested any = []any{shared, shared}
	for range 100 {
		nested = []any{nested}
	}
	must(queue.PushTx(t.Context(), new(outboxRow), nested))
}

type customMail struct {
	Recipient string `json:"to,omitempty"`
}

func (m *customMail) UnmarshalJSON(data []byte) error {
	type plain customMail
	return json.Unmarshal(data, (*plain)(m))
}

// money names its JSON field only in its methods.
type money struct{ cents int }

func (m money) MarshalJSON() ([]byte, error) { return json.Marshal(object{"amount": m.cents}) }

func (m *money) UnmarshalJSON(data []byte) error {
	return json.Unmarshal(data, &struct{ Amount *int }{&m.cents})
}

func TestAForeignPayloadIsRefusedIfAStructDecodesItself(t *testing.T) {
	says(t, failureOf(received[customMail](`{"amount": 5}`)), "none of the fields")
	says(t, failureOf(received[*money](`{"to": "ann"}`)), "none of the fields")

	for _, payload := range []string{`{}`, `{"To": "", "cc": "ben"}`} {
		must(received[customMail](payload))
	}
	for _, payload := range []string{`{}`, `{"amount": 0}`} {
		must(received[money](payload))
	}
}

// mailWithDefaults is never zero after decoding.
type mailWithDefaults struct {
	To    string
	Tries int
}

func (m *mailWithDefaults) UnmarshalJSON(data []byte) error {
	type plain mailWithDefaults
	m.Tries = 3
	return json.Unmarshal(data, (*plain)(m))
}

func TestDefaultsDoNotHideAForeignPayload(t *testing.T) {
	says(t, failureOf(received[mailWithDefaults](`{"refund": 7}`)), "none of the fields")
	for _, payload := range []string{`{}`, `{"tries": 3}`, `{"to": "ann"}`} {
		equal(t, must(received[mailWithDefaults](payload)).Tries, 3)
	}
}

// fragile has methods that panic on its zero value and on {}.
type fragile struct{ Name *string }

func (f fragile) MarshalJSON() ([]byte, error) { return json.Marshal(object{"name": *f.Name}) }

func (f *fragile) UnmarshalJSON(data []byte) error {
	var fields map[string]*string
	err := json.Unmarshal(data, &fields)
	if len(fields) == 0 {
		panic("no fields")
	}
	f.Name = cmp.Or(fields["name"], fields["alias"])
	return err
}

func TestAMethodMayPanicOnAValueThatTheClientMadeUp(t *testing.T) {
	for _, payload := range []string{`{"name": null}`, `{"alias": "ann"}`} {
		stored := z4.StoredTask{Payload: []byte(payload)}
		is(t, stored.Decode(new(fragile)), nil)
	}
}

func TestAResultThatWasNotStoredIsNotAString(t *testing.T) {
	ctx, _, queue := start(t, z4.Config{})
	go queue.Consume(ctx, func(_ context.Context, task *task) error {
		task.SetResult([]byte("\xff" + task.Data))
		return nil
	})

	notice := must(queue.PushAndWait(ctx, "the handler succeeded, but its result was not stored: result is NaN"))
	for _, into := range []any{new(string), new(address), new(any), new(struct{})} {
		is(t, notice.Decode(into), z4.ErrNotFound)
		says(t, notice.Decode(into), "result is NaN")
	}
	is(t, notice.Decode(new([]byte)), nil)
	is(t, must(queue.PushAndWait(ctx, "other binary data")).Decode(new(string)), nil)
}

func TestAByteOrderMarkDoesNotHideJSON(t *testing.T) {
	says(t, failureOf(received[any]("\ufeff{\"to\": \"ann\"}")), "cannot decode")
	equal(t, must(received[any]("\ufeffann")), any("\ufeffann"))

	ctx, client, queue := start(t, z4.Config{})
	const csv = "\ufeff\"id\",\"name\""
	var got any
	is(t, must(client.Get(ctx, must(queue.Push(ctx, csv)))).Decode(&got), nil)
	equal(t, got, any(csv))
	says(t, must(client.Get(ctx, must(queue.Push(ctx, "\ufeff[1]")))).Decode(&got), "contains JSON")
}

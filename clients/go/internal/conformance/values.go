// The orders and handlers that pass values between languages.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/big"
	"strconv"
	"time"
	"unicode/utf8"

	"z4"
)

// describedValue is a value as the runner writes it.
type describedValue struct {
	T string
	V json.RawMessage
}

var valueHandlers = map[string]z4.Handler{
	"string": z4.HandlerFunc[string](echoValue[string]),
	"bytes":  z4.HandlerFunc[[]byte](echoValue[[]byte]),
	"any":    z4.HandlerFunc[any](echoValue[any]),
}

func echoValue[T any](_ context.Context, task *z4.Task[T]) error {
	say(object{"event": "value", "id": task.ID, "value": describeValue(task.Data)})
	task.SetResult(task.Data)
	return nil
}

func pushValue(ctx context.Context, client *z4.Client, order order) (object, error) {
	value, err := order.Value.build()
	if err != nil {
		return nil, err
	}
	options := newTask{Metadata: order.Metadata, MaxAttempts: order.MaxAttempts}.options()
	id, err := z4.NewQueue[any](client, order.Queue).Push(ctx, value, options...)
	return object{"id": id}, err
}

func waitValue(ctx context.Context, client *z4.Client, order order) (object, error) {
	result, err := client.Wait(ctx, order.ID)
	if err != nil {
		return nil, err
	}
	switch order.As {
	case "string":
		return describeResult[string](result)
	case "bytes":
		return describeResult[[]byte](result)
	}
	return describeResult[any](result)
}

func describeResult[T any](result *z4.Result) (object, error) {
	var value T
	err := result.Decode(&value)
	return object{"value": describeValue(value)}, err
}

func (d describedValue) build() (any, error) {
	switch d.T {
	case "null", "absent":
		return nil, nil
	case "bool":
		return parse[bool](d.V), nil
	case "string":
		return parse[string](d.V), nil
	case "invalid_string":
		return "a\xffb", nil
	case "bytes":
		return parse[[]byte](d.V), nil
	case "time":
		return parse[time.Time](d.V), nil
	case "float":
		return strconv.ParseFloat(parse[string](d.V), 64)
	case "int":
		number, _ := new(big.Int).SetString(parse[string](d.V), 10)
		if number.IsInt64() {
			return number.Int64(), nil
		}
		return number, nil
	case "list":
		return buildList(parse[[]describedValue](d.V))
	case "object":
		return buildObject(parse[[][2]json.RawMessage](d.V))
	}
	return nil, &z4.Error{Kind: z4.ErrFixRequest, Reason: "NO_SUCH_VALUE", Message: "Go has no " + d.T}
}

func buildList(items []describedValue) (list []any, err error) {
	list = make([]any, len(items))
	for index, item := range items {
		if list[index], err = item.build(); err != nil {
			return nil, err
		}
	}
	return list, nil
}

func buildObject(pairs [][2]json.RawMessage) (fields object, err error) {
	fields = object{}
	for _, pair := range pairs {
		if fields[parse[string](pair[0])], err = parse[describedValue](pair[1]).build(); err != nil {
			return nil, err
		}
	}
	return fields, nil
}

func describeValue(value any) object {
	switch value := value.(type) {
	case nil:
		return object{"t": "null"}
	case bool:
		return object{"t": "bool", "v": value}
	case string:
		// A Go string can hold any bytes, and JSON would replace them.
		if !utf8.ValidString(value) {
			return describeValue([]byte(value))
		}
		return object{"t": "string", "v": value}
	case []byte:
		return object{"t": "bytes", "v": append([]byte{}, value...)}
	case json.Number:
		return object{"t": "int", "v": value.String()}
	case float64:
		return object{"t": "float", "v": strconv.FormatFloat(value, 'g', -1, 64)}
	case []any:
		items := []object{}
		for _, item := range value {
			items = append(items, describeValue(item))
		}
		return object{"t": "list", "v": items}
	case object:
		pairs := [][2]any{}
		for key, item := range value {
			pairs = append(pairs, [2]any{key, describeValue(item)})
		}
		return object{"t": "object", "v": pairs}
	}
	panic(fmt.Sprintf("the client has decoded a %T", value))
}

func parse[T any](text json.RawMessage) (value T) {
	if err := json.Unmarshal(text, &value); err != nil {
		panic(err)
	}
	return value
}

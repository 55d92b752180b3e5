// New tasks, as follow-ups or in a batch. They come with the names of the JSON API, as all new tasks do.

package wire

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"
)

// taskFields has the numbers of the fields of NewTask, and of the RetryPolicy in it.
var taskFields = map[string]int{
	"payload": 1, "metadata": 2, "deliverAt": 3, "delay": 4, "priority": 5, "maxAttempts": 6, "retry": 7, "ttl": 8,
	"requestId": 9, "key": 10, "keyPolicy": 11, "group": 12, "keyWindow": 13, "timeLimit": 17, "keep": 18,
	"keyMaxWait": 19, "type": 20,

	"initialDelay": 1, "maxDelay": 2, "multiplierPercent": 3, "jitterPercent": 4,
}

var keyPolicies = map[string]uint64{
	"KEY_POLICY_FAIL": 1, "KEY_POLICY_KEEP": 2, "KEY_POLICY_REPLACE": 3, "KEY_POLICY_DEBOUNCE": 4,
	"KEY_POLICY_COALESCE": 5,
}

// FollowUp encodes a FollowUp. It fails for a value that protobuf cannot express.
func FollowUp(queue string, task map[string]any) ([]byte, error) {
	return message{}.string(1, queue).object(2, task)
}

func (m message) object(number int, fields map[string]any) (message, error) {
	var inner message
	for name, value := range fields {
		var isValid bool
		if inner, isValid = inner.taskField(name, value); !isValid || taskFields[name] == 0 {
			return nil, fmt.Errorf("%s cannot be %v", name, value)
		}
	}
	return m.bytes(number, inner), nil
}

func (m message) taskField(name string, value any) (_ message, isValid bool) {
	number := taskFields[name]
	switch value := value.(type) {
	case []byte:
		return m.bytes(number, value), true
	case string:
		if name == "keyPolicy" {
			return m.uint(number, keyPolicies[value]), keyPolicies[value] != 0
		}
		return m.string(number, value), true
	case uint8:
		return m.optional(number, float64(value))
	case int:
		return m.optional(number, float64(value))
	case float64:
		return m.optional(number, value)
	case time.Time:
		return m.bytes(number, message{}.uint(1, uint64(value.Unix())).uint(2, uint64(value.Nanosecond()))), true
	case interface{ Duration() time.Duration }:
		span := value.Duration()
		return m.duration(number, &span), span >= 0
	case map[string]string:
		for key, text := range value {
			m = m.bytes(number, message{}.string(1, key).string(2, text))
		}
		return m, true
	case map[string]any:
		m, err := m.object(number, value)
		return m, err == nil
	}
	return m, false
}

// optional appends a number of 32 bits, even if it is zero.
func (m message) optional(number int, value float64) (_ message, isValid bool) {
	return binary.AppendUvarint(m.tag(number, varint), uint64(value)), value >= 0 && value <= math.MaxUint32
}

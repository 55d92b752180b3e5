// How durations, enums, errors and long texts are written in the JSON of the API.

package z4

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"z4/internal/wire"
)

// seconds is a duration in the form "1.5s".
type seconds time.Duration

func (s seconds) Duration() time.Duration { return time.Duration(s) }

func (s seconds) MarshalText() ([]byte, error) {
	sign := ""
	if s < 0 {
		sign = "-"
	}
	span := time.Duration(s).Abs()
	return fmt.Appendf(nil, "%s%d.%09ds", sign, span/time.Second, span%time.Second), nil
}

// UnmarshalText saturates at the 292 years that a time.Duration can hold.
func (s *seconds) UnmarshalText(text []byte) error {
	count, _ := strconv.ParseFloat(strings.TrimSuffix(string(text), "s"), 64)
	if math.Abs(count) >= time.Duration(math.MaxInt64).Seconds() {
		*s = math.MaxInt64 * seconds(math.Copysign(1, count))
		return nil
	}

	span, err := time.ParseDuration(string(text))
	*s = seconds(span)
	return err
}

// shortName turns the name of an enum's value, such as TASK_STATE_DUE, into ours.
func shortName[S ~string](prefix string, name S) S {
	return S(strings.ToLower(strings.TrimPrefix(string(name), prefix)))
}

func longName[S ~string](prefix string, name S) string {
	return prefix + strings.ToUpper(string(name))
}

// camelCase turns a name such as max_attempts into maxAttempts.
func camelCase(name string) string {
	words := strings.Split(name, "_")
	for index, word := range words {
		if index > 0 && word != "" {
			words[index] = strings.ToUpper(word[:1]) + word[1:]
		}
	}
	return strings.Join(words, "")
}

// setNonZero sets a field, unless the value asks for the server's default.
func setNonZero[V comparable](fields object, name string, value V) {
	var zero V
	if value != zero {
		fields[name] = value
	}
}

// itemError is the failure of one item in a call with a list.
type itemError struct {
	Index   int
	Failure struct {
		wire.Failure
		RetryDelay seconds
	}
}

func (item itemError) err() error {
	failure := item.Failure.Failure
	failure.RetryDelay = time.Duration(item.Failure.RetryDelay)
	return fromFailure(failure)
}

// cut returns at most size bytes from the beginning of a text.
func cut(text string, size int) string {
	if len(text) <= size {
		return text
	}
	return strings.ToValidUTF8(text[:size], "")
}

// cutMiddle returns at most size bytes from both ends of a text, which say most in a log or a stack trace.
func cutMiddle(text string, size int) string {
	const gap = "\n[…]\n"
	if len(text) <= size {
		return text
	}
	half := (size - len(gap)) / 2
	return strings.ToValidUTF8(text[:half]+gap+text[len(text)-half:], "")
}

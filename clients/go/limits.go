// Checks an outbox row against the server's limits. The server could refuse it only after the caller has committed.
// clients/outbox-tests/test_limits.py compares these rules with the server's.

package z4

import (
	"math"
	"regexp"
	"strings"
	"time"
	"unicode"
)

var keyPolicies = regexp.MustCompile(`^(|KEY_POLICY_(FAIL|KEEP|REPLACE|DEBOUNCE|COALESCE))$`)

// checkRow returns an error if z4 would mark a row with these options as invalid.
func checkRow(queue string, options object) error {
	text := func(field string) string { return valueOr(options, field, "") }
	span := func(field string) time.Duration { return spanOr(options, field, time.Second) }
	attempts := int64(valueOr(options, "maxAttempts", 1))
	needsKey := options["keyPolicy"] != nil || options["keyWindow"] != nil
	isDebounced := text("keyPolicy") == "KEY_POLICY_DEBOUNCE"

	retry := valueOr(options, "retry", object{})
	firstDelay := spanOr(retry, "initialDelay", time.Second)
	multiplier := valueOr(retry, "multiplierPercent", 100.0)

	for _, rule := range []struct {
		field string
		holds bool
		text  string
	}{
		{"queue", isName(queue), "must have at most 255 bytes, and no control characters"},
		{"type", isName(text("type")), "must have at most 255 bytes, and no control characters"},
		{"group", len(text("group")) <= 255, "must have at most 255 bytes"},
		{"requestId", len(text("requestId")) <= 128, "must have at most 128 bytes"},
		{"maxAttempts", 1 <= attempts && attempts <= math.MaxUint32, "must be a positive 32-bit integer"},
		{"metadata", areValidLabels(options), "must have at most 64 non-empty keys, and 16 KiB of keys and values"},

		{"key", len(text("key")) <= 255, "must have at most 255 bytes"},
		{"key", text("key") != "" || !needsKey, "is required with WithKeyPolicy or KeyWindow"},
		{"keyPolicy", keyPolicies.MatchString(text("keyPolicy")), "must be one of the KeyPolicy constants"},
		{"keyPolicy", isDebounced || options["keyMaxWait"] == nil, "must be KeyDebounce with KeyMaxWait"},
		{"keyWindow", span("keyWindow") >= 0, "must not be negative"},
		{"keyMaxWait", span("keyMaxWait") >= 0, "must not be negative"},

		{"deliverAt", valueOr(options, "deliverAt", time.Time{}).Year() >= 1, "must not be before the year 1"},
		{"ttl", options["ttl"] == nil || span("ttl") > spanOr(options, "delay", 0), "must be longer than the delay"},
		{"keep", span("keep") > 0, "must be positive"},
		{"timeLimit", span("timeLimit") >= 100*time.Millisecond, "must be at least 100 ms"},

		{"retry.initialDelay", firstDelay >= 0, "must not be negative"},
		{"retry.initialDelay", firstDelay <= spanOr(retry, "maxDelay", time.Hour), "must not exceed MaxDelay"},
		{"retry.multiplier", 100 <= multiplier && multiplier <= 10_000, "must be from 1 to 100"},
		{"retry.jitter", valueOr(retry, "jitterPercent", 0.0) <= 100, "must be at most 1"},
	} {
		if !rule.holds {
			err := invalid("%s %s", rule.field, rule.text)
			err.Field = rule.field
			return err
		}
	}
	return nil
}

func isName(name string) bool {
	return len(name) <= 255 && !strings.ContainsFunc(name, unicode.IsControl)
}

func areValidLabels(options object) bool {
	count, size := 0, 0
	for name, value := range valueOr(options, "metadata", map[string]string{}) {
		if name == "" {
			return false
		}
		// z4's own labels have separate limits, which only the server checks.
		if !strings.HasPrefix(name, "z4.") {
			count++
			size += len(name) + len(value)
		}
	}
	return count <= metadataPairsMax && size <= metadataBytesMax
}

func spanOr(fields object, field string, fallback time.Duration) time.Duration {
	return valueOr(fields, field, seconds(fallback)).Duration()
}

func valueOr[T any](fields object, field string, fallback T) T {
	if value, ok := fields[field].(T); ok {
		return value
	}
	return fallback
}

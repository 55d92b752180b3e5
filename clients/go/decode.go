// Reads payloads and results (ADR-0084). encoding/json would make up zero values, round large integers and replace
// invalid Unicode without an error, so this file checks for each of these.

package z4

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// exactDigits is how many digits of an integer always fit into a float64.
const exactDigits = 15

// notStoredPrefix begins the notice that a TypeScript worker stores in place of a result that JSON can't express.
const notStoredPrefix = "\xffthe handler succeeded, but its result was not stored: "

// escapes matches an escaped backslash, a surrogate pair, or in its group a surrogate that is left over.
var escapes = regexp.MustCompile(`(?i)\\\\|\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)`)

var errUnrelated = errors.New("it is probably meant for another handler")

// decodeTask reads the payload of a task for a reader that expects a task type, which may be empty.
func decodeTask(task TaskInfo, data []byte, expectedType string, into any) error {
	err := decodePayload(data, task.stringForm, into)

	// Python stores {} for a call with only default arguments. Its type shows that it is meant for this reader.
	isExpected := expectedType != "" && task.Type == expectedType
	if isExpected && errors.Is(err, errUnrelated) && string(bytes.Join(bytes.Fields(data), nil)) == "{}" {
		return nil
	}
	return err
}

func decodePayload(data []byte, form stringForm, into any) error {
	switch into := into.(type) {
	case *[]byte:
		*into = data
		return nil
	case *string:
		if form == quotedString && isJSONString(data) {
			return decodeJSON(data, into)
		}
		*into = string(data)
		return nil
	case *any:
		if form == plainString && beginsWithAny(data, "{[") && json.Valid(trimByteOrderMark(data)) {
			return errors.New("it is a string that contains JSON; read it as a string, a struct, a map or a slice")
		}
	default:
		if !isNamedString(into) {
			return decodeJSON(data, into)
		}
	}

	// What remains takes a string in either form.
	isUnlabeledText := form == "" && len(data) > 0 && !beginsWithAny(data, `{["`) && !json.Valid(data)
	if form == plainString || isUnlabeledText {
		return decodeText(data, into)
	}
	return decodeJSON(data, into)
}

func decodeResult(data []byte, into any) error {
	if _, wantsBytes := into.(*[]byte); !wantsBytes && bytes.HasPrefix(data, []byte(notStoredPrefix)) {
		return &Error{Kind: ErrNotFound, Reason: "RESULT_NOT_STORED", Message: string(data[1:])}
	}

	switch into.(type) {
	case *[]byte, *string:
		return decodePayload(data, quotedString, into)
	}
	if isNamedString(into) {
		return decodePayload(data, "", into)
	}
	return decodeJSON(data, into)
}

// isNamedString reports whether into points to a type such as `type Email string`, or to a pointer to a string.
func isNamedString(into any) bool {
	_, isNumber := into.(*json.Number)
	return into != nil && !isNumber && withoutPointers(reflect.TypeOf(into)).Kind() == reflect.String
}

// decodeText goes through JSON, so that the methods of the target's type are called.
func decodeText(text []byte, into any) error {
	if !utf8.Valid(text) {
		return errors.New("it is not valid Unicode; read it as a []byte")
	}
	quoted, _ := json.Marshal(string(text))
	return json.Unmarshal(quoted, into)
}

func decodeJSON(data []byte, into any) error {
	pointer := reflect.ValueOf(into)
	if pointer.Kind() != reflect.Pointer || pointer.IsNil() {
		return &json.InvalidUnmarshalError{Type: reflect.TypeOf(into)}
	}
	if _, needsNoPayload := into.(*struct{}); needsNoPayload {
		return nil
	}
	target := pointer.Elem()

	if len(data) == 0 {
		data = []byte("null")
	}
	if string(trimJSONSpace(data)) == "null" && !acceptsNull(target.Type()) {
		return fmt.Errorf("it is empty or null, and a %v cannot be nil", target.Type())
	}
	if err := checkUnicode(data); err != nil {
		return err
	}

	if err := unmarshalExactly(data, pointer); err != nil {
		return err
	}
	return checkRelated(data, target)
}

// acceptsNull is true of pointers and the like, of optional types that write null themselves, and of empty structs.
func acceptsNull(goType reflect.Type) bool {
	isEmptyStruct := goType.Kind() == reflect.Struct && goType.NumField() == 0
	return isEmptyStruct || zeroJSON(goType) == "null"
}

// zeroJSON returns what a type's zero value is written as, or "" if it cannot be written.
func zeroJSON(goType reflect.Type) string {
	// We made this value up, so its MarshalJSON method may not expect it.
	defer func() { _ = recover() }()

	data, _ := json.Marshal(reflect.New(goType).Interface())
	return string(data)
}

// checkRelated refuses an object that has left a struct empty because it has none of the struct's fields.
func checkRelated(data []byte, target reflect.Value) error {
	for target.Kind() == reflect.Pointer {
		target = target.Elem()
	}
	if target.Kind() != reflect.Struct || target.NumField() == 0 {
		return nil
	}
	goType := target.Type()
	if !target.IsZero() && !unmarshalsItself(goType) {
		return nil
	}

	var fields map[string]json.RawMessage
	if isObject := json.Unmarshal(data, &fields) == nil; !isObject {
		return nil
	}
	// Only its own method knows whether a struct that decodes itself needs any field.
	if len(fields) == 0 && (unmarshalsItself(goType) || zeroJSON(goType) == "{}") {
		return nil
	}
	for name := range fields {
		if hasField(goType, name) {
			return nil
		}
	}
	if !target.IsZero() && !hasOnlyDefaults(target) {
		return nil
	}
	return fmt.Errorf("it has none of the fields of %v, so %w", goType, errUnrelated)
}

// hasOnlyDefaults reports whether a struct equals what its UnmarshalJSON method makes of {}.
func hasOnlyDefaults(target reflect.Value) bool {
	// We made this payload up, so the method may not expect it.
	defer func() { _ = recover() }()

	defaults := reflect.New(target.Type())
	err := json.Unmarshal([]byte("{}"), defaults.Interface())
	return err == nil && reflect.DeepEqual(target.Interface(), defaults.Elem().Interface())
}

// hasField asks encoding/json, which knows the rules for tags, case and embedded structs.
func hasField(goType reflect.Type, name string) bool {
	if unmarshalsItself(goType) {
		return slices.ContainsFunc(likelyFieldNames(goType), func(field string) bool {
			return strings.EqualFold(field, name)
		})
	}

	probe, _ := json.Marshal(object{name: nil})
	decoder := json.NewDecoder(bytes.NewReader(probe))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(reflect.New(goType).Interface())
	return err == nil || !strings.Contains(err.Error(), "unknown field")
}

// likelyFieldNames guesses which names an UnmarshalJSON method reads: those that the struct declares or writes.
func likelyFieldNames(goType reflect.Type) []string {
	var written map[string]json.RawMessage
	_ = json.Unmarshal([]byte(zeroJSON(goType)), &written)

	names := slices.Collect(maps.Keys(written))
	for _, field := range reflect.VisibleFields(goType) {
		tagged, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		names = append(names, cmp.Or(tagged, field.Name))
	}
	return names
}

// checkUnicode refuses JSON with invalid UTF-8, or with half of a surrogate pair.
func checkUnicode(data []byte) error {
	isValid := utf8.Valid(data)
	if bytes.Contains(data, []byte(`\ud`)) || bytes.Contains(data, []byte(`\uD`)) {
		for _, match := range escapes.FindAllSubmatch(data, -1) {
			isValid = isValid && match[1] == nil
		}
	}
	if !isValid {
		return errors.New("it is not valid Unicode")
	}
	return nil
}

// unmarshalExactly is json.Unmarshal, except that an `any` gets a json.Number where a float64 would round an integer.
func unmarshalExactly(data []byte, pointer reflect.Value) error {
	// This also reports all errors, including text after the value, which a Decoder ignores.
	if !hasLongNumber(data) || !json.Valid(data) {
		return json.Unmarshal(data, pointer.Interface())
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if err := decoder.Decode(pointer.Interface()); err != nil {
		return err
	}
	floatRestorer{}.restore(pointer)
	return nil
}

func hasLongNumber(data []byte) bool {
	digits := 0
	for _, character := range data {
		if character < '0' || character > '9' {
			digits = 0
		} else if digits++; digits > exactDigits {
			return true
		}
	}
	return false
}

// floatRestorer turns each json.Number in an `any` into the usual float64, unless that would change it. It holds what
// it has visited, because the caller may have decoded into a value that has cycles.
type floatRestorer map[reference]bool

// restore reports whether it has changed the value itself, as opposed to something that the value refers to.
func (visited floatRestorer) restore(value reflect.Value) (changed bool) {
	if !value.IsValid() || !mayHoldNumber(value.Type()) {
		return false
	}
	if target, isReference := referenceOf(value); isReference {
		if visited[target] {
			return false
		}
		visited[target] = true
	}

	switch value.Kind() {
	case reflect.Interface:
		return visited.restoreInterface(value)
	case reflect.Pointer:
		visited.restore(value.Elem())
	case reflect.Struct:
		for index := range value.NumField() {
			field := value.Type().Field(index)
			if (field.IsExported() || isEmbeddedStruct(field)) && field.Tag.Get("json") != "-" {
				changed = visited.restore(value.Field(index)) || changed
			}
		}
	case reflect.Slice, reflect.Array:
		for index := range value.Len() {
			changed = visited.restore(value.Index(index)) || changed
		}
		return changed && value.Kind() == reflect.Array
	case reflect.Map:
		// The items of a map can't be changed in place.
		for key, item := range value.Seq2() {
			copied := reflect.New(item.Type()).Elem()
			copied.Set(item)
			if visited.restore(copied) {
				value.SetMapIndex(key, copied)
			}
		}
	}
	return changed
}

func (visited floatRestorer) restoreInterface(value reflect.Value) (changed bool) {
	number, isNumber := value.Interface().(json.Number)
	if !isNumber {
		visited.restore(value.Elem())
		return false
	}

	float, isSame := sameFloat(number)
	if !isSame || !value.CanSet() || value.NumMethod() > 0 {
		return false
	}
	value.Set(reflect.ValueOf(float))
	return true
}

// mayHoldNumber reports whether our decoder may have put a json.Number into an `any` inside this type. A type that
// decodes itself is not ours to touch: it may want a json.Number, or share its data with other goroutines.
func mayHoldNumber(goType reflect.Type) bool {
	switch goType.Kind() {
	case reflect.Interface:
		return true
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return !isScalar(goType.Elem()) && !unmarshalsItself(goType)
	case reflect.Struct:
		return !unmarshalsItself(goType)
	}
	return false
}

func isScalar(goType reflect.Type) bool {
	return goType.Kind() <= reflect.Complex128 || goType.Kind() == reflect.String
}

func unmarshalsItself(goType reflect.Type) bool {
	pointer := reflect.PointerTo(goType)
	return pointer.Implements(reflect.TypeFor[json.Unmarshaler]()) ||
		pointer.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// sameFloat converts a number, and reports whether the float64 can replace it. Go writes floats below 1e21 as plain
// digits, so an integer qualifies if the float64 would be written with the same digits.
func sameFloat(number json.Number) (float float64, isSame bool) {
	float, err := number.Float64()
	if err != nil {
		return 0, false
	}
	if isInteger := !strings.ContainsAny(number.String(), ".eE"); !isInteger {
		return float, true
	}

	written, _ := json.Marshal(float)
	return float, string(written) == number.String()
}

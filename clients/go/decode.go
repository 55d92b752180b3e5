// Reads payloads and results (ADR-0084). encoding/json would make up zero values, round large integers and replace
// invalid Unicode without an error, so this file checks for each of these.

package z4

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// exactDigits is how many digits of an integer always fit into a float64.
const exactDigits = 15

// escapes matches an escaped backslash, a surrogate pair, or in its group a surrogate that is left over.
var escapes = regexp.MustCompile(`(?i)\\\\|\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)`)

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
		if form == plainString && beginsWithAny(data, "{[") && json.Valid(data) {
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

func zeroJSON(goType reflect.Type) string {
	data, _ := json.Marshal(reflect.New(goType).Interface())
	return string(data)
}

// checkRelated refuses an object that has left a struct empty because it has none of the struct's fields.
func checkRelated(data []byte, target reflect.Value) error {
	for target.Kind() == reflect.Pointer {
		target = target.Elem()
	}
	if target.Kind() != reflect.Struct || target.NumField() == 0 || !target.IsZero() {
		return nil
	}
	goType := target.Type()
	if reflect.PointerTo(goType).Implements(reflect.TypeFor[json.Unmarshaler]()) {
		return nil
	}

	var fields map[string]json.RawMessage
	if isObject := json.Unmarshal(data, &fields) == nil; !isObject {
		return nil
	}
	if allAreOptional := zeroJSON(goType) == "{}"; len(fields) == 0 && allAreOptional {
		return nil
	}
	for name := range fields {
		if hasField(goType, name) {
			return nil
		}
	}
	return fmt.Errorf("it has none of the fields of %v, so it is probably meant for another handler", goType)
}

// hasField asks encoding/json, which knows the rules for tags, case and embedded structs.
func hasField(goType reflect.Type, name string) bool {
	probe, _ := json.Marshal(object{name: nil})
	decoder := json.NewDecoder(bytes.NewReader(probe))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(reflect.New(goType).Interface())
	return err == nil || !strings.Contains(err.Error(), "unknown field")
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
	restoreFloats(pointer, 0)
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

// restoreFloats turns each json.Number in an `any` into the usual float64, unless that would change it.
func restoreFloats(value reflect.Value, depth int) {
	if depth > depthMax {
		return
	}

	switch value.Kind() {
	case reflect.Interface:
		if !value.CanSet() {
			return
		}
		if number, isNumber := value.Interface().(json.Number); isNumber && value.NumMethod() == 0 {
			value.Set(reflect.ValueOf(floatIfExact(number)))
		} else {
			restoreFloats(value.Elem(), depth+1)
		}
	case reflect.Pointer:
		restoreFloats(value.Elem(), depth+1)
	case reflect.Struct:
		for index := range value.NumField() {
			if field := value.Type().Field(index); field.IsExported() || field.Anonymous {
				restoreFloats(value.Field(index), depth+1)
			}
		}
	case reflect.Slice, reflect.Array:
		for index := range value.Len() {
			restoreFloats(value.Index(index), depth+1)
		}
	case reflect.Map:
		if !value.CanInterface() {
			return
		}
		// The items of a map can't be changed in place.
		for key, item := range value.Seq2() {
			copied := reflect.New(item.Type()).Elem()
			copied.Set(item)
			restoreFloats(copied, depth+1)
			value.SetMapIndex(key, copied)
		}
	}
}

func floatIfExact(number json.Number) any {
	float, err := number.Float64()
	if err != nil {
		return number
	}
	if isInteger := !strings.ContainsAny(number.String(), ".eE"); !isInteger {
		return float
	}

	// Go prints a large float with as few digits as identify it, so the digits must also survive being written again.
	isExact := big.NewFloat(float).Text('f', 0) == number.String()
	if isExact && strconv.FormatFloat(float, 'f', -1, 64) == number.String() {
		return float
	}
	return number
}

// Writes values as payloads and results, and refuses those that would not arrive intact (ADR-0084).

package z4

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	stringLabel = "z4-string"
	// depthMax is as deep as encoding/json can read.
	depthMax = 10_000
	// cycleCheckDepth is where the search for cycles begins, so that ordinary values don't pay for it.
	cycleCheckDepth = 32
	// pathBytesMax keeps the path into a cycle readable.
	pathBytesMax = 200
)

// stringForm is the value of the label z4-string. It is empty if the payload is no string, or can't be mistaken.
type stringForm string

const (
	plainString  stringForm = "text"
	quotedString stringForm = "json"
)

func encodePayload(value any) ([]byte, stringForm, error) {
	data, err := encode("payload", value)
	switch value.(type) {
	case []byte:
	case string:
		if len(data) == 0 || json.Valid(data) || beginsWithAny(data, `{["`) {
			return data, plainString, err
		}
	default:
		// Named string types, times and the like.
		if beginsWithAny(data, `"`) {
			return data, quotedString, err
		}
	}
	return data, "", err
}

func encodeResult(value any) ([]byte, error) {
	data, err := encode("result", value)
	// A result has no label, and its reader removes one pair of quotes.
	if text, isString := value.(string); isString && isJSONString(data) {
		return json.Marshal(text)
	}
	return data, err
}

// encode returns the bytes of a value. The name begins the path in an error.
func encode(name string, value any) ([]byte, error) {
	switch value := value.(type) {
	case nil:
		return nil, nil
	case []byte:
		return value, nil
	}

	if problem := findLoss(reflect.ValueOf(value), nesting{}); problem != nil {
		return nil, fmt.Errorf("%s%v", name, problem)
	}
	if text, isString := value.(string); isString {
		return []byte(text), nil
	}

	data, err := json.Marshal(value)
	if err == nil {
		// A MarshalJSON method may have written anything.
		err = checkUnicode(data)
	}
	if err != nil {
		return nil, fmt.Errorf("the %s cannot be written as JSON: %w", name, err)
	}
	return data, nil
}

// loss is a part of a value that JSON can't express.
type loss struct{ path, reason string }

func (l *loss) String() string { return l.path + " " + l.reason }

// under adds a step to the front of the path.
func (l *loss) under(format string, step any) *loss {
	return &loss{cut(fmt.Sprintf(format, step)+l.path, pathBytesMax), l.reason}
}

// reference identifies what a pointer, map or slice refers to.
type reference struct {
	goType  reflect.Type
	address uintptr
	length  int
}

func referenceOf(value reflect.Value) (target reference, isReference bool) {
	switch value.Kind() {
	case reflect.Pointer, reflect.Map:
		return reference{value.Type(), value.Pointer(), 0}, true
	case reflect.Slice:
		return reference{value.Type(), value.Pointer(), value.Len()}, true
	}
	return reference{}, false
}

// nesting describes the values that contain the current one.
type nesting struct {
	depth      int
	references map[reference]bool // nil until cycleCheckDepth
}

// findLoss returns the first part of a value that encoding/json would change, drop or refuse, or nil.
func findLoss(value reflect.Value, outer nesting) *loss {
	if outer.depth > depthMax {
		return &loss{reason: "is nested too deeply"}
	}
	if !value.IsValid() || marshalsItself(value) {
		return nil
	}

	outer.depth++
	if outer.depth == cycleCheckDepth {
		outer.references = map[reference]bool{}
	}
	if target, isReference := referenceOf(value); isReference && outer.references != nil {
		if outer.references[target] {
			return &loss{reason: "contains a cycle"}
		}
		outer.references[target] = true
		defer delete(outer.references, target)
	}

	switch value.Kind() {
	case reflect.String:
		if !utf8.ValidString(value.String()) {
			return &loss{reason: "is not valid UTF-8; use a []byte for binary data"}
		}
	case reflect.Float32, reflect.Float64:
		if number := value.Float(); math.IsNaN(number) || math.IsInf(number, 0) {
			return &loss{reason: fmt.Sprintf("is %v, which JSON cannot express", number)}
		}
	case reflect.Func, reflect.Chan, reflect.Complex64, reflect.Complex128:
		return &loss{reason: fmt.Sprintf("has the unsupported type %v", value.Type())}
	case reflect.Pointer, reflect.Interface:
		return findLoss(value.Elem(), outer)
	case reflect.Slice, reflect.Array:
		return findLossInList(value, outer)
	case reflect.Map:
		return findLossInMap(value, outer)
	case reflect.Struct:
		return findLossInStruct(value, outer)
	}
	return nil
}

func findLossInList(list reflect.Value, outer nesting) *loss {
	if list.Type().Elem().Kind() == reflect.Uint8 {
		return nil
	}
	for index := range list.Len() {
		if problem := findLoss(list.Index(index), outer); problem != nil {
			return problem.under("[%d]", index)
		}
	}
	return nil
}

func findLossInMap(entries reflect.Value, outer nesting) *loss {
	for key, item := range entries.Seq2() {
		if key.Kind() == reflect.String && !utf8.ValidString(key.String()) {
			return &loss{reason: "has a key that is not valid UTF-8"}
		}
		if problem := findLoss(item, outer); problem != nil {
			return problem.under("[%#v]", key)
		}
	}
	return nil
}

func findLossInStruct(value reflect.Value, outer nesting) *loss {
	hasExportedField := false
	for index := range value.NumField() {
		field := value.Type().Field(index)
		if !field.IsExported() && !isEmbeddedStruct(field) {
			continue
		}

		hasExportedField = true
		tag := field.Tag.Get("json")
		isOmitted := tag == "-" || strings.Contains(tag, ",omitzero") && value.Field(index).IsZero()
		// An embedded mutex or the like is private state, as an unexported field is.
		isPrivateState := isEmbeddedStruct(field) && value.NumField() > 1 && isOpaque(withoutPointers(field.Type))
		if isOmitted || isPrivateState {
			continue
		}
		if problem := findLoss(value.Field(index), outer); problem != nil {
			return problem.under(".%s", field.Name)
		}
	}

	if !hasExportedField && !value.IsZero() {
		return &loss{reason: fmt.Sprintf("would be stored as {}, because %v has no exported fields", value.Type())}
	}
	return nil
}

func isEmbeddedStruct(field reflect.StructField) bool {
	return field.Anonymous && withoutPointers(field.Type).Kind() == reflect.Struct
}

// isOpaque reports whether JSON sees no field of a struct.
func isOpaque(goType reflect.Type) bool {
	return !slices.ContainsFunc(reflect.VisibleFields(goType), reflect.StructField.IsExported)
}

// marshalsItself follows encoding/json, which calls a method with a pointer receiver only if it has an address.
func marshalsItself(value reflect.Value) bool {
	goType := value.Type()
	if value.CanAddr() && goType.Kind() != reflect.Pointer {
		goType = reflect.PointerTo(goType)
	}
	return goType.Implements(reflect.TypeFor[json.Marshaler]()) ||
		goType.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

func withoutPointers(goType reflect.Type) reflect.Type {
	for goType.Kind() == reflect.Pointer {
		goType = goType.Elem()
	}
	return goType
}

func trimJSONSpace(data []byte) []byte { return bytes.Trim(data, " \t\r\n") }

func trimByteOrderMark(data []byte) []byte { return bytes.TrimPrefix(data, []byte("\ufeff")) }

// beginsWithAny reports whether one of the characters comes first, after a byte order mark and white space.
func beginsWithAny(data []byte, characters string) bool {
	data = trimJSONSpace(trimByteOrderMark(data))
	return len(data) > 0 && strings.IndexByte(characters, data[0]) >= 0
}

func isJSONString(data []byte) bool { return beginsWithAny(data, `"`) && json.Valid(data) }

// Finds the task type that a payload or its Go type names.

package z4

import (
	"reflect"
	"slices"
)

// Typed is a payload that knows the type of its task. A Queue[Typed] can push all of them, and a [Mux] handles them.
type Typed interface {
	// TaskType returns a name such as "send_receipt". It must be the same for all values of a Go type. Its receiver
	// may be a value or a pointer.
	TaskType() string
}

// asTyped also finds a method with a pointer receiver. It returns nil if the value names no type.
func asTyped(value any) Typed {
	if typed, isTyped := value.(Typed); isTyped || value == nil {
		return typed
	}
	if !isTypedThroughPointer(reflect.TypeOf(value)) {
		return nil
	}

	pointer := reflect.New(reflect.TypeOf(value))
	pointer.Elem().Set(reflect.ValueOf(value))
	return pointer.Interface().(Typed)
}

func isTypedThroughPointer(goType reflect.Type) bool {
	return reflect.PointerTo(goType).Implements(reflect.TypeFor[Typed]())
}

// taskTypeOf returns the task type that T names, or an empty string.
func taskTypeOf[T any]() string { return optionalTaskType(reflect.TypeFor[T]()) }

// optionalTaskType is like declaredTaskType, but a method that needs a real value names no type.
func optionalTaskType(goType reflect.Type) (name string) {
	defer func() { _ = recover() }()
	return declaredTaskType(goType)
}

// declaredTaskType calls TaskType on an empty value, which may panic. Without that method, it returns an empty string.
func declaredTaskType(goType reflect.Type) string {
	goType = withoutPointers(goType)
	if !isTypedThroughPointer(goType) {
		return ""
	}

	sample := reflect.New(goType)
	allocateEmbedded(sample.Elem(), nil)
	return sample.Interface().(Typed).TaskType()
}

// allocateEmbedded fills the embedded pointers of a struct, because a promoted method may be called through them.
func allocateEmbedded(value reflect.Value, outer []reflect.Type) {
	if value.Kind() != reflect.Struct || slices.Contains(outer, value.Type()) {
		return
	}

	for index := range value.NumField() {
		if !value.Type().Field(index).Anonymous {
			continue
		}
		field := value.Field(index)
		if field.Kind() == reflect.Pointer {
			pointer := reflect.New(field.Type().Elem())
			// An embedded type with an unexported name can only be set through its address.
			reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Set(pointer)
			field = pointer.Elem()
		}
		allocateEmbedded(field, append(outer, value.Type()))
	}
}

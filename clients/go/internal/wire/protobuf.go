// Package wire reads and writes the messages of workers.proto, and those for a batch of pushes.
//
// They are few and small, so we do it by hand. A dependency on gRPC and protobuf would tie the client to the versions
// that the application uses. The numbers of the fields are those of the .proto files, and never change.
package wire

import (
	"encoding/binary"
	"errors"
	"iter"
	"math"
	"strings"
	"time"
)

// The wire types of protobuf.
const (
	varint    = 0
	fixed64   = 1
	delimited = 2
	fixed32   = 5
)

// ErrMalformed says that some bytes are not a protobuf message.
var ErrMalformed = errors.New("the message is not valid protobuf")

// message is an encoded message. Its methods append a field, and leave out a zero value.
type message []byte

func (m message) uint(number int, value uint64) message {
	if value == 0 {
		return m
	}
	return binary.AppendUvarint(m.tag(number, varint), value)
}

func (m message) bool(number int, value bool) message {
	if !value {
		return m
	}
	return m.uint(number, 1)
}

func (m message) string(number int, value string) message {
	if value == "" {
		return m
	}
	// A single invalid byte would make the host refuse the whole stream.
	return m.bytes(number, []byte(strings.ToValidUTF8(value, "?")))
}

// bytes also appends an empty value, because an empty message differs from a missing one.
func (m message) bytes(number int, value []byte) message {
	return append(binary.AppendUvarint(m.tag(number, delimited), uint64(len(value))), value...)
}

func (m message) duration(number int, value *time.Duration) message {
	if value == nil {
		return m
	}
	span := max(*value, 0)
	return m.bytes(number, message{}.uint(1, uint64(span/time.Second)).uint(2, uint64(span%time.Second)))
}

func (m message) tag(number, kind int) message {
	return binary.AppendUvarint(m, uint64(number<<3|kind))
}

// value is the value of a field. Its bytes are nil if it is a number.
type value struct {
	uint  uint64
	bytes []byte
}

// decoder remembers a failure, so that its callers check only once.
type decoder struct{ err error }

// fields yields the fields of a message with their numbers.
func (d *decoder) fields(data []byte) iter.Seq2[uint64, value] {
	return func(yield func(uint64, value) bool) {
		for len(data) > 0 {
			var field value
			tag := d.varint(&data)
			switch tag & 7 {
			case varint:
				field.uint = d.varint(&data)
			case delimited:
				field.bytes = d.take(&data, d.varint(&data))
			case fixed64:
				d.take(&data, 8)
			case fixed32:
				d.take(&data, 4)
			default:
				d.err = ErrMalformed
			}

			if d.err != nil || !yield(tag>>3, field) {
				return
			}
		}
	}
}

// field returns one field of a small message.
func (d *decoder) field(data []byte, wanted uint64) (found value) {
	for number, field := range d.fields(data) {
		if number == wanted {
			found = field
		}
	}
	return found
}

func (d *decoder) varint(data *[]byte) uint64 {
	number, size := binary.Uvarint(*data)
	if size <= 0 {
		d.err = ErrMalformed
		return 0
	}
	*data = (*data)[size:]
	return number
}

func (d *decoder) take(data *[]byte, size uint64) []byte {
	if size > uint64(len(*data)) {
		d.err = ErrMalformed
		return nil
	}

	taken := (*data)[:size]
	*data = (*data)[size:]
	return taken
}

// numbers appends the numbers of a repeated field, which may be packed or not.
func (d *decoder) numbers(list []uint64, field value) []uint64 {
	if field.bytes == nil {
		return append(list, field.uint)
	}
	for len(field.bytes) > 0 && d.err == nil {
		list = append(list, d.varint(&field.bytes))
	}
	return list
}

// entry adds an entry to a map, which may be nil.
func (d *decoder) entry(entries map[string]string, data []byte) map[string]string {
	if entries == nil {
		entries = map[string]string{}
	}
	entries[string(d.field(data, 1).bytes)] = string(d.field(data, 2).bytes)
	return entries
}

// duration saturates at the 292 years that a time.Duration can hold.
func (d *decoder) duration(data []byte) time.Duration {
	seconds := time.Duration(d.field(data, 1).uint)
	if seconds >= math.MaxInt64/time.Second {
		return math.MaxInt64
	}
	return seconds*time.Second + time.Duration(d.field(data, 2).uint)
}

func (d *decoder) time(data []byte) time.Time {
	return time.Unix(int64(d.field(data, 1).uint), int64(d.field(data, 2).uint)).UTC()
}

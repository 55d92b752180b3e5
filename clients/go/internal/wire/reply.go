// The messages from a host. Unknown fields are skipped, because a newer host may send more.

package wire

import (
	"bytes"
	"encoding/binary"
	"io"
	"strings"
	"time"
)

// replyBytesMax is twice what a host sends. A larger size means that something else is talking to us.
const replyBytesMax = 8 << 20

// StopReason says why a run should stop.
type StopReason uint64

// The reasons to stop.
const (
	Cancelled StopReason = iota + 1
	Expired
	TimeLimit
	LeaseLost
	Paused
	Abandoned
)

// Reply is a WorkReply.
type Reply struct {
	Ready, Confirmed, Lost []uint64
	Begin                  []*Begin
	Stop                   []Stop
	Ended                  []Ended
	Warnings               []string
	Spread                 *time.Duration
	Quiet                  time.Duration
}

// Begin is WorkReply.Begin, with the fields of its LeasedTask.
type Begin struct {
	Run, Handler, Token            uint64
	Queue, ID, Key, Group, Type    string
	Ticket, Payload                []byte
	Metadata                       map[string]string
	Priority, Deliveries, Failures int
	DeliverAt, CreatedAt           time.Time
	HasTimeLimit, IsLastAttempt    bool
	TimeLimit                      time.Duration // 0 if there is none, or the host is too old to say
}

// Stop is WorkReply.Stop.
type Stop struct {
	Run    uint64
	Reason StopReason
}

// Ended is WorkReply.Ended.
type Ended struct {
	Handler uint64
	Failure *Failure
}

// Failure is a z4.v1.Failure, or the same facts from a google.rpc.Status.
type Failure struct {
	Code                   int
	Reason, Message, Field string
	RetryDelay             time.Duration
	Metadata               map[string]string
}

// ReadReply reads the next message of a stream. It returns [io.EOF] if the stream has ended between two messages.
func ReadReply(stream io.Reader) (*Reply, error) {
	var header [5]byte
	if _, err := io.ReadFull(stream, header[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[1:])
	if header[0] != 0 || size > replyBytesMax {
		return nil, ErrMalformed
	}

	data := make([]byte, size)
	if _, err := io.ReadFull(stream, data); err != nil {
		return nil, err
	}

	var d decoder
	reply := d.reply(data)
	return reply, d.err
}

// AddStatus adds what the details of an encoded google.rpc.Status say.
func (f *Failure) AddStatus(status []byte) {
	var d decoder
	for number, field := range d.fields(status) {
		if number == 3 {
			f.AddDetail(string(d.field(field.bytes, 1).bytes), d.field(field.bytes, 2).bytes)
		}
	}
}

// AddDetail adds what one detail of an error says. A damaged detail must not hide its error, so this cannot fail.
func (f *Failure) AddDetail(typeName string, detail []byte) {
	var d decoder
	switch first := d.field(detail, 1).bytes; {
	case strings.HasSuffix(typeName, "google.rpc.ErrorInfo"):
		f.Reason = string(first)
	case strings.HasSuffix(typeName, "google.rpc.RetryInfo"):
		f.RetryDelay = d.duration(first)
	}
}

func (d *decoder) reply(data []byte) *Reply {
	var reply Reply
	for number, field := range d.fields(data) {
		switch number {
		case 1:
			reply.Ready = d.numbers(reply.Ready, field)
		case 2:
			reply.Begin = append(reply.Begin, d.begin(field.bytes))
		case 3:
			reason := StopReason(d.field(field.bytes, 2).uint)
			reply.Stop = append(reply.Stop, Stop{Run: d.field(field.bytes, 1).uint, Reason: reason})
		case 4:
			reply.Confirmed = d.numbers(reply.Confirmed, field)
		case 5:
			reply.Lost = d.numbers(reply.Lost, field)
		case 6:
			failure := d.failure(d.field(field.bytes, 2).bytes)
			reply.Ended = append(reply.Ended, Ended{Handler: d.field(field.bytes, 1).uint, Failure: failure})
		case 7:
			reply.Warnings = append(reply.Warnings, string(field.bytes))
		case 8:
			spread := d.duration(field.bytes)
			reply.Spread = &spread
		case 11:
			reply.Quiet = time.Duration(field.uint) * time.Second
		}
	}
	return &reply
}

// begin copies the bytes that it keeps, so that a long task does not hold on to the whole reply.
func (d *decoder) begin(data []byte) *Begin {
	var begin Begin
	for number, field := range d.fields(data) {
		switch number {
		case 1:
			begin.Run = field.uint
		case 2:
			begin.Handler = field.uint
		case 3:
			begin.Queue = string(field.bytes)
		case 4:
			d.task(&begin, field.bytes)
		case 5:
			begin.Ticket = bytes.Clone(field.bytes)
		}
	}
	return &begin
}

func (d *decoder) task(task *Begin, data []byte) {
	for number, field := range d.fields(data) {
		switch number {
		case 1:
			task.ID = string(field.bytes)
		case 2:
			task.Token = field.uint
		case 3:
			task.Payload = bytes.Clone(field.bytes)
		case 4:
			task.Metadata = d.entry(task.Metadata, field.bytes)
		case 5:
			task.Priority = int(field.uint)
		case 6:
			task.DeliverAt = d.time(field.bytes)
		case 7:
			task.CreatedAt = d.time(field.bytes)
		case 9:
			task.Deliveries = int(field.uint)
		case 10:
			task.Failures = int(field.uint)
		case 11:
			task.Key = string(field.bytes)
		case 12:
			task.Group = string(field.bytes)
		case 15:
			task.HasTimeLimit = field.uint != 0
		case 16:
			task.Type = string(field.bytes)
		case 17:
			task.IsLastAttempt = field.uint != 0
		case 20:
			task.TimeLimit = d.duration(field.bytes)
		}
	}
}

func (d *decoder) failure(data []byte) *Failure {
	if data == nil {
		return nil
	}
	failure := &Failure{
		Code:       int(d.field(data, 1).uint),
		Reason:     string(d.field(data, 2).bytes),
		Message:    string(d.field(data, 3).bytes),
		RetryDelay: d.duration(d.field(data, 4).bytes),
		Field:      string(d.field(data, 5).bytes),
	}
	for number, field := range d.fields(data) {
		if number == 6 {
			failure.Metadata = d.entry(failure.Metadata, field.bytes)
		}
	}
	return failure
}

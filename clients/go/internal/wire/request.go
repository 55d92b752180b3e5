// The messages from a worker. Protobuf allows fields in any order, so a request simply grows as things happen.

package wire

import (
	"encoding/binary"
	"strings"
	"time"
)

// Request is a WorkRequest. The zero value is a sign of life.
type Request struct{ fields message }

// Open is WorkRequest.Open.
type Open struct {
	ID, Machine    string
	Epoch, Process uint64
	Runs           []Run
}

// Run is WorkRequest.Run.
type Run struct {
	Number  uint64
	Ticket  []byte
	Stopped StopReason
}

// Handler is WorkRequest.Handler. All our handlers are buffered.
type Handler struct {
	Number            uint64
	Sources           []Source
	Concurrency, Hold int
	Name              string
	LeaseDuration     *time.Duration
	Draining          bool
	TaskTypes         []string
}

// Source is WorkRequest.Source.
type Source struct {
	Queue        string
	Rank, Weight uint32
}

// Verdict says what to do with a task. Its values are the numbers of the fields in WorkRequest.Finished.
type Verdict int

// The verdicts.
const (
	Ack     Verdict = 3
	Nack    Verdict = 4
	Release Verdict = 5
)

// Outcome is WorkRequest.Finished, with the fields of all verdicts.
type Outcome struct {
	Verdict                 Verdict
	Result                  []byte
	FollowUps               [][]byte
	Delay, SlowGroup        *time.Duration
	Reason, StackTrace, Log string
	Dead, Unstarted         bool
	RunTime                 time.Duration
}

// Open says who the worker is. All our workers allow quiet times.
func (r *Request) Open(open Open) {
	fields := message{}.string(1, open.ID).uint(2, open.Epoch).string(3, open.Machine).uint(4, open.Process)
	for _, run := range open.Runs {
		fields = fields.bytes(5, message{}.uint(1, run.Number).bytes(2, run.Ticket).uint(3, uint64(run.Stopped)))
	}
	r.fields = r.fields.bytes(1, fields.uint(6, 1))
}

// Handler adds or changes a handler.
func (r *Request) Handler(handler Handler) {
	fields := message{}.uint(1, handler.Number)
	for _, source := range handler.Sources {
		entry := message{}.string(1, source.Queue).uint(2, uint64(source.Rank)).uint(3, uint64(source.Weight))
		fields = fields.bytes(2, entry)
	}

	fields = fields.uint(3, uint64(handler.Concurrency)).uint(4, uint64(handler.Hold)).string(5, handler.Name)
	fields = fields.duration(6, handler.LeaseDuration).bool(8, handler.Draining).bool(9, true)
	for _, taskType := range handler.TaskTypes {
		// The empty type counts too: it stands for tasks without a type.
		fields = fields.bytes(11, []byte(strings.ToValidUTF8(taskType, "?")))
	}
	r.fields = r.fields.bytes(2, fields)
}

// Begun says that the handler of a run was called.
func (r *Request) Begun(run uint64) {
	r.fields = r.fields.bytes(3, binary.AppendUvarint(nil, run))
}

// Progress says how far a run has got.
func (r *Request) Progress(run uint64, text string) {
	r.fields = r.fields.bytes(4, message{}.uint(1, run).string(2, text))
}

// Finished says how a run has ended.
func (r *Request) Finished(run uint64, outcome *Outcome) {
	var verdict message
	switch outcome.Verdict {
	case Ack:
		verdict = verdict.bytes(1, outcome.Result)
		for _, followUp := range outcome.FollowUps {
			verdict = verdict.bytes(2, followUp)
		}
	case Nack:
		verdict = verdict.duration(1, outcome.Delay).string(2, outcome.Reason).bool(3, outcome.Dead)
		verdict = verdict.duration(4, outcome.SlowGroup).string(5, outcome.StackTrace)
	case Release:
		verdict = verdict.duration(1, outcome.Delay).bool(2, outcome.Unstarted)
	}

	fields := message{}.uint(1, run).bytes(int(outcome.Verdict), verdict)
	r.fields = r.fields.bytes(5, fields.uint(7, uint64(outcome.RunTime.Microseconds())).string(8, outcome.Log))
}

// Goodbye says that the worker leaves.
func (r *Request) Goodbye() {
	r.fields = r.fields.bool(6, true)
}

// Len returns the size of the request in bytes.
func (r *Request) Len() int {
	return len(r.fields)
}

// Frame returns the request with the five bytes that gRPC puts in front of a message.
func (r *Request) Frame() []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(r.fields))), r.fields...)
}

// Tests with replies that no host of today sends.

package wire

import (
	"bytes"
	"math"
	"slices"
	"testing"
	"testing/iotest"
)

func sample() []byte {
	task := message{}.uint(2, 1<<63).string(99, "new")
	fields := message{}.bytes(2, message{}.bytes(4, task)).uint(4, 1<<52).bytes(4, []byte{0, 7})
	fields = append(fields.tag(900, fixed32), 1, 2, 3, 4)
	return (&Request{fields}).Frame()
}

func TestAReplyInPiecesWithUnknownFields(t *testing.T) {
	reply, err := ReadReply(iotest.OneByteReader(bytes.NewReader(sample())))
	if err != nil {
		t.Fatal(err)
	}
	if reply.Begin[0].Token != 1<<63 || !slices.Equal(reply.Confirmed, []uint64{1 << 52, 0, 7}) {
		t.Errorf("got %+v", reply)
	}
}

func FuzzNoReplyPanics(f *testing.F) {
	for end := range sample()[5:] {
		f.Add(sample()[5:][:end])
	}
	f.Fuzz(func(_ *testing.T, data []byte) {
		ReadReply(bytes.NewReader((&Request{data}).Frame()))
		new(Failure).AddStatus(data)
	})
}

func TestALongDurationDoesNotWrap(t *testing.T) {
	for _, seconds := range []uint64{9_223_372_036, 31_536_000_000} {
		if got := new(decoder).duration(message{}.uint(1, seconds).uint(2, 999_999_999)); got != math.MaxInt64 {
			t.Errorf("got %v for %d seconds", got, seconds)
		}
	}
}

// Request ids that ascend, so that a host stores them next to each other (ADR-0086).

package z4

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"sync"
	"time"
)

// lastRequestID consists of the time in seconds (4 bytes), a random prefix (4), and a counter with a random start (8).
var lastRequestID struct {
	sync.Mutex
	bytes [16]byte
}

// nextRequestID returns 32 hexadecimal digits that no other call or process gets.
func nextRequestID() string {
	lastRequestID.Lock()
	defer lastRequestID.Unlock()
	id := lastRequestID.bytes[:]

	// The random parts last only a second, so that processes restored from one snapshot don't share them.
	if second := uint32(time.Now().Unix()); second != binary.BigEndian.Uint32(id) {
		binary.BigEndian.PutUint32(id, second)
		rand.Read(id[4:])
		id[8] &= 0x7f // The counter must not overflow.
	}

	binary.BigEndian.PutUint64(id[8:], binary.BigEndian.Uint64(id[8:])+1)
	return hex.EncodeToString(id)
}

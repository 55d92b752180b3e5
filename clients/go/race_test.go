// Tests of the race between addresses.

package z4

import (
	"context"
	"io"
	"testing"
)

func TestAnAddressGetsAnotherTurnWhileOneIsSilent(t *testing.T) {
	turns := 0
	addresses := []string{"silent", "late"}
	_, failures := race(t.Context(), addresses, func(ctx context.Context, at string) (io.Closer, *Error) {
		if at == "silent" {
			<-ctx.Done()
		} else if turns++; turns > 1 {
			return io.NopCloser(nil), nil
		}
		return nil, unreachable(at, "refused")
	})

	if failures != nil {
		t.Fatal(failures)
	}
}

package z4

import (
	"testing"
	"time"
)

// HoldBatches makes a batch wait for an earlier request for as long as the test lasts.
func HoldBatches(t *testing.T) {
	before := pushBatchWaitMax
	pushBatchWaitMax = time.Hour
	t.Cleanup(func() { pushBatchWaitMax = before })
}

// UnsentPushes returns how many pushes wait in batches.
func (c *Client) UnsentPushes() (count int) {
	link, _ := c.hosts.currentOrSearch()
	defer link.Close()
	link.pushes.mu.Lock()
	defer link.pushes.mu.Unlock()

	for _, pushes := range link.pushes.queues {
		if pushes.open != nil {
			count += len(pushes.open.members)
		}
	}
	return count
}

var NextRequestID = nextRequestID

// The worker in Go picks each item of an order, and adds its packing to the order's batch.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"z4"
)

func main() {
	client, err := z4.NewClient(z4.Config{})
	if err != nil {
		log.Fatal(err)
	}
	picks := z4.NewQueue[string](client, "shop/picks")
	packs := z4.NewQueue[string](client, "shop/packs")

	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	err = picks.Consume(running, func(ctx context.Context, task *z4.Task[string]) error {
		if task.Failures == 0 && strings.HasSuffix(task.Data, "13/0") {
			return errors.New("the shelf is empty for a moment")
		}
		// The work takes a while, so that a kill can interrupt it.
		time.Sleep(100 * time.Millisecond)
		fmt.Println("shop/picks", task.Data, task.ID, time.Now().UnixMilli())
		return task.FollowUp(packs.Prepare(ctx, task.Data, z4.WithBatch(task.Batch())))
	})
	if err != nil {
		log.Fatal(err)
	}
}

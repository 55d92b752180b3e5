// The examples in the reference. Those with an output run as tests; the others would need a server.

package z4_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"time"

	"z4"
)

// Receipt is the payload of a task.
type Receipt struct {
	Order int `json:"order"`
}

func (Receipt) TaskType() string { return "send_receipt" }

var client *z4.Client

func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	client, err := z4.NewClient(z4.Config{}) // reads Z4_URL
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	receipts := z4.NewQueue[Receipt](client, "receipts", z4.MaxAttempts(5))
	if _, err := receipts.Push(ctx, Receipt{Order: 7}); err != nil {
		log.Fatal(err)
	}

	err = receipts.Consume(ctx, func(ctx context.Context, task *z4.Task[Receipt]) error {
		fmt.Println("sending the receipt for order", task.Data.Order)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

func ExampleQueue_Push() {
	reminders := z4.NewQueue[string](client, "reminders")
	_, err := reminders.Push(context.Background(), "your cart is waiting", z4.Delay(72*time.Hour), z4.Key("cart-7"))
	if errors.Is(err, z4.ErrAlreadyExists) {
		fmt.Println("this cart has a reminder already")
	} else if err != nil {
		log.Fatal(err)
	}
}

func ExampleQueue_Schedule() {
	reports := z4.NewQueue[string](client, "reports")
	sales := reports.Schedule("sales", z4.Times{Cron: "0 9 * * mon-fri", TimeZone: "Europe/Berlin"}, "all shops")
	if _, err := client.DeclareSchedules(context.Background(), "shop", sales); err != nil {
		log.Fatal(err)
	}
}

func ExampleTask_FollowUp() {
	orders := z4.NewQueue[int](client, "orders")
	receipts := z4.NewQueue[Receipt](client, "receipts")

	log.Fatal(orders.Consume(context.Background(), func(ctx context.Context, task *z4.Task[int]) error {
		// The receipt is created if, and only if, this attempt succeeds.
		return task.FollowUp(receipts.Prepare(ctx, Receipt{Order: task.Data}))
	}))
}

func ExampleRegister() {
	var mux z4.Mux
	z4.Register(&mux, func(ctx context.Context, task *z4.Task[Receipt]) error {
		fmt.Println("order", task.Data.Order)
		return nil
	})

	// A worker would call client.Consume(ctx, z4.Queues("mail"), &mux), which does this for each task.
	for _, payload := range []string{`{"order": 7}`, `null`} {
		task := &z4.Task[[]byte]{TaskInfo: z4.TaskInfo{Type: "send_receipt"}, Data: []byte(payload)}
		if err := mux.Handle(context.Background(), task); err != nil {
			fmt.Println(err)
		}
	}
	// Output:
	// order 7
	// cannot decode the payload as z4_test.Receipt: it is empty or null, and a z4_test.Receipt cannot be nil
}

func ExampleClient_SetQueue() {
	settings := z4.QueueSettings{TimeLimit: time.Minute, Rate: &z4.Rate{PerSecond: 10}}
	config, err := client.SetQueue(context.Background(), "mail", settings, z4.SetQueueOptions{Create: true})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("a task is dead after", config.Effective.MaxAttempts, "failures")
}

func ExampleClient_Tasks() {
	for task, err := range client.Tasks(context.Background(), "receipts", z4.TaskQuery{State: z4.StateDead}) {
		if err != nil {
			log.Fatal(err)
		}
		var receipt Receipt
		if err := task.Decode(&receipt); err != nil {
			log.Fatal(err)
		}
		fmt.Println(receipt.Order, task.LastError)
	}
}

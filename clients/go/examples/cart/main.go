// Cart is a shop that reminds customers of their carts, unless they pay first.
//
// Start `z4 dev`, and run this in a module that requires z4:
//
//	go build z4/examples/cart
//	./cart work &
//	./cart add ann
//	./cart add ben
//	./cart pay ben          # ben gets a receipt
//	z4t clock advance 3d    # only ann gets a reminder
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"z4"
)

// Mail is the payload of a task.
type Mail struct {
	To   string `json:"to"`
	Text string `json:"text"`
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()

	client, err := z4.NewClient(z4.Config{}) // Z4_URL, or localhost:6355
	if err != nil {
		return err
	}
	defer client.Close()
	mail := z4.NewQueue[Mail](client, "cart/mail")

	switch {
	case len(args) == 2 && args[0] == "add":
		return add(ctx, mail, args[1])
	case len(args) == 2 && args[0] == "pay":
		return pay(ctx, mail, args[1])
	case len(args) == 1 && args[0] == "work":
		return mail.Consume(ctx, send, z4.Concurrency(1))
	default:
		return errors.New("usage: cart add CUSTOMER | pay CUSTOMER | work")
	}
}

// add sets the customer's one reminder. Each further item postpones it.
func add(ctx context.Context, mail *z4.Queue[Mail], customer string) error {
	reminder := Mail{To: customer, Text: "your cart is waiting"}
	_, err := mail.Push(ctx, reminder, z4.Delay(72*time.Hour), z4.Key(customer), z4.WithKeyPolicy(z4.KeyDebounce))
	return err
}

// pay cancels the reminder, if there still is one, and sends a receipt.
func pay(ctx context.Context, mail *z4.Queue[Mail], customer string) error {
	if err := mail.CancelByKey(ctx, customer); err != nil && !errors.Is(err, z4.ErrNotFound) {
		return err
	}
	_, err := mail.Push(ctx, Mail{To: customer, Text: "here is your receipt"})
	return err
}

// send stands for the real work. If it returns an error, the task is tried again.
func send(_ context.Context, task *z4.Task[Mail]) error {
	_, err := fmt.Printf("to %s: %s\n", task.Data.To, task.Data.Text)
	return err
}

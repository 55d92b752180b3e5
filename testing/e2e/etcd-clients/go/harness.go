// How the Go program connects, how it fails, and how it has the leader killed.
// testing/e2e/src/cluster/clients.rs starts it and explains the rules.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
)

// The longest wait for anything. It is much longer than an election, even on a busy machine.
const timeout = time.Minute

var background = context.Background()

func connect() *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")}))
}

func killLeader() {
	fmt.Println("kill the leader")
	var answer string
	must(fmt.Scanln(&answer))
}

func check(holds bool, complaint string, values ...any) {
	if !holds {
		log.Panicf(complaint, values...)
	}
}

func succeed(err error) {
	check(err == nil, "%v", err)
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

// Waits until a condition holds.
func until(what string, holds func() bool) {
	for end := time.Now().Add(timeout); !holds(); time.Sleep(100 * time.Millisecond) {
		check(time.Now().Before(end), "this did not happen: %s", what)
	}
}

// Pushes with our Go client, or with go-redis. compare.py has the arguments.
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"gopkg.in/redis.v5"
	"z4"
)

func main() {
	address := "127.0.0.1:" + os.Args[2]
	callers := argument(3)
	payload := bytes.Repeat([]byte("x"), argument(4))

	var push func()
	if os.Args[1] == "z4" {
		queue := z4.NewQueue[[]byte](must(z4.NewClient(z4.Config{URL: address})), "bench")
		push = func() { must(queue.Push(context.Background(), payload)) }
	} else {
		// No caller has to wait for a connection.
		client := redis.NewClient(&redis.Options{Addr: address, PoolSize: callers})
		push = func() { must(client.LPush("bench", payload).Result()) }
	}

	push()
	measure(push, callers, time.Duration(argument(5))*time.Millisecond)
	fmt.Println(measure(push, callers, time.Duration(argument(6))*time.Millisecond))
}

func measure(push func(), callers int, duration time.Duration) float64 {
	began := time.Now()
	var count atomic.Int64
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for time.Since(began) < duration {
				push()
				count.Add(1)
			}
		})
	}
	running.Wait()
	return float64(count.Load()) / time.Since(began).Seconds()
}

func argument(index int) int { return must(strconv.Atoi(os.Args[index])) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

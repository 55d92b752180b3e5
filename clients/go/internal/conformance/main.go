// Conformance lets the conformance suite drive the Go client. testing/conformance/README.md has the protocol.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"z4"
)

type object = map[string]any

type order struct {
	Order, Queue, ID, Set, As string
	Value                     describedValue
	Metadata                  map[string]string
	MaxAttempts               int `json:"max_attempts"`
	Task                      newTask
	Tasks                     []newTask
	Schedules                 []struct {
		Queue, Name, Cron string
		Payload           []byte
	}
	Handlers []struct {
		Queues      []string
		Types       []string
		As          string
		Concurrency int
		LeaseMs     int `json:"lease_ms"`
	}
	DrainMs int `json:"drain_ms"`
	Quiet   bool
	Broken  bool
}

type newTask struct {
	Payload     []byte
	Type, Key   string
	Metadata    map[string]string
	DelayMs     int `json:"delay_ms"`
	MaxAttempts int `json:"max_attempts"`
	TimeLimitMs int `json:"time_limit_ms"`
}

var (
	gate     = make(chan struct{})
	openGate = sync.OnceFunc(func() { close(gate) })
	// obeying keeps the end of the worker from overtaking an answer.
	obeying sync.Mutex

	stopReasons = map[error]string{
		z4.ErrCancelled: "cancelled", z4.ErrExpired: "expired",
		z4.ErrTimeLimit: "time_limit", z4.ErrLeaseLost: "lease_lost",
	}
)

func main() {
	timeout, _ := strconv.Atoi(os.Getenv("Z4_CONFORMANCE_TIMEOUT_MS"))
	client, err := z4.NewClient(z4.Config{Timeout: millis(timeout)})
	if err != nil {
		log.Fatal(err)
	}
	say(object{"event": "started"})

	for orders := json.NewDecoder(os.Stdin); ; {
		var order order
		if orders.Decode(&order) != nil {
			return
		}

		obeying.Lock()
		if answer, err := obey(client, order); err != nil {
			say(object{"error": describe(err)})
		} else {
			say(object{"ok": answer})
		}
		obeying.Unlock()
	}
}

func obey(client *z4.Client, order order) (object, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	queue := z4.NewQueue[[]byte](client, order.Queue)

	switch order.Order {
	case "push":
		id, err := queue.Push(ctx, order.Task.Payload, order.Task.options()...)
		return object{"id": id}, err
	case "push_concurrently":
		answers := make([]object, len(order.Tasks))
		var pushes sync.WaitGroup
		for index, task := range order.Tasks {
			pushes.Add(1)
			go func() {
				defer pushes.Done()
				id, err := queue.Push(ctx, task.Payload, task.options()...)
				answers[index] = object{"id": id}
				if err != nil {
					answers[index] = object{"error": describe(err)}
				}
			}()
		}
		pushes.Wait()
		return object{"answers": answers}, nil
	case "push_many":
		var tasks []z4.NewTask[[]byte]
		for _, task := range order.Tasks {
			tasks = append(tasks, z4.NewTask[[]byte]{Data: task.Payload, Options: task.options()})
		}
		ids, err := queue.PushMany(ctx, tasks)
		return object{"ids": ids}, err
	case "get":
		task, err := client.Get(ctx, order.ID)
		if err != nil {
			return nil, err
		}
		return object{"state": task.State, "payload": task.Payload}, nil
	case "wait":
		var data []byte
		result, err := client.Wait(ctx, order.ID)
		if err == nil {
			err = result.Decode(&data)
		}
		return object{"result": data}, err
	case "push_value":
		return pushValue(ctx, client, order)
	case "wait_value":
		return waitValue(ctx, client, order)
	case "cancel":
		return object{}, client.Cancel(ctx, order.ID)
	case "explain":
		explanation, err := client.Explain(ctx, order.ID)
		return object{"text": fmt.Sprint(explanation)}, err
	case "declare":
		return declare(ctx, client, order)
	case "work":
		work(client, order)
	case "open_gate":
		openGate()
	default:
		return nil, fmt.Errorf("unknown order %q", order.Order)
	}
	return object{}, nil
}

func (task newTask) options() []z4.PushOption {
	options := []z4.PushOption{z4.Type(task.Type), z4.Key(task.Key), z4.Metadata(task.Metadata)}
	if task.DelayMs > 0 {
		options = append(options, z4.Delay(millis(task.DelayMs)))
	}
	if task.MaxAttempts > 0 {
		options = append(options, z4.MaxAttempts(task.MaxAttempts))
	}
	if task.TimeLimitMs > 0 {
		options = append(options, z4.TimeLimit(millis(task.TimeLimitMs)))
	}
	return options
}

func declare(ctx context.Context, client *z4.Client, order order) (object, error) {
	var schedules []z4.Schedule
	for _, each := range order.Schedules {
		queue := z4.NewQueue[[]byte](client, each.Queue)
		schedules = append(schedules, queue.Schedule(each.Name, z4.Times{Cron: each.Cron}, each.Payload))
	}

	done, err := client.DeclareSchedules(ctx, order.Set, schedules...)
	if err != nil {
		return nil, err
	}
	return object{"created": len(done.Created), "updated": len(done.Updated), "deleted": len(done.Deleted)}, nil
}

func work(client *z4.Client, order order) {
	handler := z4.HandlerFunc[[]byte](func(ctx context.Context, task *z4.Task[[]byte]) error {
		if !order.Quiet {
			token := strconv.FormatUint(task.Token, 10)
			say(object{"event": "begin", "id": task.ID, "queue": task.Queue, "type": task.Type, "token": token})
		}
		if order.Broken {
			return errors.New("planned failure")
		}
		return handle(ctx, task)
	})

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	ended := make(chan error)
	for _, each := range order.Handlers {
		options := []z4.ConsumeOption{z4.Concurrency(each.Concurrency), z4.DrainTimeout(millis(order.DrainMs))}
		if each.LeaseMs > 0 {
			options = append(options, z4.LeaseDuration(millis(each.LeaseMs)))
		}
		chosen := byType(each.Types, handler)
		if each.As != "" {
			chosen = valueHandlers[each.As]
		}
		go func() { ended <- client.Consume(ctx, z4.Queues(each.Queues...), chosen, options...) }()
	}

	go func() {
		event := object{"event": "ended"}
		for range order.Handlers {
			if err := <-ended; err != nil {
				event["error"] = describe(err)
				stop()
			}
		}

		obeying.Lock()
		say(event)
		os.Exit(0)
	}()
}

// In Go, each type of task needs a type of payload. The cases use only these two.
type (
	oldPayload struct{}
	newPayload struct{}
)

func (oldPayload) TaskType() string { return "old" }
func (newPayload) TaskType() string { return "new" }

// byType returns a handler for only some types, if there are any.
func byType(types []string, handler z4.Handler) z4.Handler {
	if len(types) == 0 {
		return handler
	}

	mux := new(z4.Mux)
	registerIfListed[oldPayload](mux, types, handler)
	registerIfListed[newPayload](mux, types, handler)
	return mux
}

func registerIfListed[T z4.Typed](mux *z4.Mux, types []string, handler z4.Handler) {
	var sample T
	if slices.Contains(types, sample.TaskType()) {
		z4.Register(mux, func(ctx context.Context, task *z4.Task[T]) error {
			return handler.Handle(ctx, &z4.Task[[]byte]{TaskInfo: task.TaskInfo, Token: task.Token})
		})
	}
}

func handle(ctx context.Context, task *z4.Task[[]byte]) error {
	switch task.Metadata["do"] {
	case "echo":
		task.SetResult(task.Data)
	case "sleep", "block":
		ms, _ := strconv.Atoi(task.Metadata["ms"])
		time.Sleep(millis(ms))
	case "child":
		if err := exec.Command("sh", "-c", task.Metadata["script"]).Run(); err != nil {
			return fmt.Errorf("the child has failed: %v", err)
		}
	case "gate":
		<-gate
		task.SetResult(task.Data)
	case "until_stop":
		task.Progress("waiting")
		select {
		case <-ctx.Done():
		case <-task.Stopping():
		}
		say(object{"event": "stop", "id": task.ID, "reason": cmp.Or(stopReasons[context.Cause(ctx)], "stopping")})
		return z4.Release(0)
	case "fail":
		return errors.New("planned failure")
	case "panic":
		panic("planned panic")
	case "give_up":
		return z4.Reject(errors.New("planned failure"))
	case "crash":
		os.Exit(9)
	}
	return nil
}

func describe(err error) object {
	known := new(z4.Error)
	errors.As(err, &known)
	return object{"reason": known.Reason, "message": fmt.Sprintf("%+v", err)}
}

// say writes a line with one call, so that lines of several goroutines do not mix.
func say(line object) {
	if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
		log.Fatal(err)
	}
}

func millis(count int) time.Duration { return time.Duration(count) * time.Millisecond }

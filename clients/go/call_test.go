package z4_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"z4"
)

func TestAHostThatIsCutOffCannotUseUpTheTimeOfACallThatMayBeRepeated(t *testing.T) {
	for method, beginsShort := range map[string]bool{
		"Tasks/GetTask":     true,
		"Tasks/CancelTasks": false,
		"Tasks/WaitTask":    false,
		"Events/ListEvents": false,
	} {
		t.Run(method, func(t *testing.T) {
			isShort := make(chan bool, 2)
			answer := func(w http.ResponseWriter, r *http.Request) {
				if strings.HasSuffix(r.URL.Path, method) {
					isShort <- must(strconv.Atoi(r.Header.Get("Connect-Timeout-Ms"))) <= 2500
					if len(isShort) == 1 {
						http.Error(w, `{"code": "unavailable", "reason": "NO_LEADER"}`, http.StatusServiceUnavailable)
						return
					}
				}
				fmt.Fprint(w, "{}")
			}
			addresses := fakeHost(t, answer) + "," + fakeHost(t, answer)
			noVariables := func(string) string { return "" }
			client := must(z4.NewClient(z4.Config{URL: addresses, Timeout: time.Hour, Getenv: noVariables}))
			defer client.Close()

			is(t, client.Call(t.Context(), method, nil, nil), nil)
			equal(t, <-isShort, beginsShort)
			equal(t, <-isShort, false)
		})
	}
}

func TestPushAndWaitDoesNotSayToPushAgain(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var waits atomic.Int64
	answer := func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "WaitTask") {
			fmt.Fprint(w, `{"id": "first"}`)
			return
		}
		if waits.Add(1) > 1 {
			cancel()
		}
		http.Error(w, `{"code": "unavailable", "reason": "NO_LEADER"}`, http.StatusServiceUnavailable)
	}
	noVariables := func(string) string { return "" }
	client := must(z4.NewClient(z4.Config{URL: fakeHost(t, answer), Timeout: time.Hour, Getenv: noVariables}))
	defer client.Close()

	_, err := z4.NewQueue[string](client, "test").PushAndWait(ctx, "a")
	is(t, err, z4.ErrCheckFirst)
	is(t, err, context.Canceled)
	equal(t, err.(*z4.Error).Metadata["taskId"], "first")
}

// fakeHost starts a server, and returns its address.
func fakeHost(t *testing.T, answer http.HandlerFunc) string {
	server := httptest.NewUnstartedServer(answer)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

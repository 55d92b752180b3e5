// Uses the key-value store with clientv3 and its concurrency package, while the leader is killed.
// Every client has the addresses of all hosts, including the one that dies.
package main

import (
	"fmt"
	"strconv"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
)

const leaseSeconds = 10

func main() {
	client := connect()
	succeed(client.Sync(background))
	check(len(client.Endpoints()) == 3, "the members are %v", client.Endpoints())
	_, err := client.Get(background, "go/a", clientv3.WithRev(1<<60))
	check(err == rpctypes.ErrFutureRev, "the client does not recognise the error %v", err)
	countTogether(client)
	takeTurns(client)
}

// Increments a counter from several goroutines, with software transactional memory.
func countTogether(client *clientv3.Client) {
	const workers = 20
	done := make(chan error)
	for worker := 0; worker < workers; worker++ {
		go func() {
			_, err := concurrency.NewSTM(client, func(memory concurrency.STM) error {
				memory.Put("go/count", strconv.Itoa(must(strconv.Atoi("0"+memory.Get("go/count")))+1))
				return nil
			})
			done <- err
		}()
	}
	for worker := 0; worker < workers; worker++ {
		succeed(<-done)
	}
	count := string(must(client.Get(background, "go/count")).Kvs[0].Value)
	check(count == strconv.Itoa(workers), "%d increments have made %s", workers, count)
	fmt.Println("members, errors, transactional memory")
}

func takeTurns(client *clientv3.Client) {
	first := must(concurrency.NewSession(connect(), concurrency.WithTTL(leaseSeconds)))
	second := must(concurrency.NewSession(connect(), concurrency.WithTTL(leaseSeconds)))
	lock, election := concurrency.NewMutex(first, "go/turn/lock"), concurrency.NewElection(first, "go/turn/boss")
	succeed(lock.Lock(background))
	succeed(election.Campaign(background, "first"))
	turns := make(chan error, 2)
	go func() { turns <- concurrency.NewMutex(second, "go/turn/lock").Lock(background) }()
	go func() { turns <- concurrency.NewElection(second, "go/turn/boss").Campaign(background, "second") }()
	bosses := concurrency.NewElection(second, "go/turn/boss").Observe(background)
	check(string((<-bosses).Kvs[0].Value) == "first", "the observer does not see the first candidate")
	until("both sessions are in both lines", func() bool {
		return must(client.Get(background, "go/turn/", clientv3.WithPrefix())).Count == 4
	})
	// Nobody renews this lease. When it ends, the sessions would have ended too, had the new leader not renewed them.
	lease := must(client.Grant(background, leaseSeconds+2))
	put := must(client.Put(background, "go/witness", "", clientv3.WithLease(lease.ID)))
	witness := client.Watch(background, "go/witness", clientv3.WithRev(put.Header.Revision+1))

	killLeader()

	check((<-witness).Events[0].Type == clientv3.EventTypeDelete, "the lease has not ended")
	check(len(turns) == 0, "the second session has stopped waiting too early")
	check(must(client.Txn(background).If(lock.IsOwner()).Commit()).Succeeded, "the lock was lost")
	succeed(election.Proclaim(background, "still first"))
	check(string((<-bosses).Kvs[0].Value) == "still first", "the election was lost")
	succeed(lock.Unlock(background))
	succeed(<-turns)
	succeed(election.Resign(background))
	succeed(<-turns)
	check(string((<-bosses).Kvs[0].Value) == "second", "the observer does not see the second candidate")
	fmt.Println("a lock, an election and a watch have held, and the next in line got its turn")
}

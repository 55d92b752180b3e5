// Uses the key-value store as a Kubernetes apiserver does, with the same client, and checks that nothing is missing.
//
// One writer creates, updates and deletes objects with transactions that compare mod_revision, and compacts every five
// minutes. Nobody else writes, so it knows the revision of each change in advance, and enters it in a journal before it
// sends it. Watchers and paged lists run beside it and must match the journal exactly. The leader is killed on the way.
//
// Arguments: the addresses of the hosts, and how many minutes to run.
package main

import (
	"fmt"
	"math/rand"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	"go.etcd.io/etcd/mvcc/mvccpb"
)

const (
	pods = "/registry/pods/"
	// These change rarely, so their watcher depends on progress requests.
	secrets      = "/registry/secrets/"
	podsAtStart  = 100_000
	pageKeys     = 500
	writeEvery   = 20 * time.Millisecond
	listEvery    = 20 * time.Second
	compactEvery = 5 * time.Minute
)

// The state of a key. An empty value means that it does not exist.
type object struct {
	value    string
	revision int64
}

func objectOf(pair *mvccpb.KeyValue) object {
	if pair == nil {
		return object{}
	}
	return object{string(pair.Value), pair.ModRevision}
}

type change struct {
	key           string
	before, after object
}

// All changes, in the order of their revisions. The last one may still be on its way.
var journal struct {
	sync.Mutex
	changes []change
}

var counts struct{ writes, conflicts, events, reports, lists, compactions atomic.Int64 }

func changes() []change {
	journal.Lock()
	defer journal.Unlock()
	return journal.changes
}

func main() {
	duration := must(time.ParseDuration(os.Args[2] + "m"))
	client := connect()
	w := writer{client: connect(), objects: map[string]object{}, revision: currentRevision(client)}
	w.fill()
	start := list(client, 0)
	watchers := []*watcher{watch(pods, start), watch(pods, start), watch(pods, start), watch(secrets, start)}
	catchUp := func() {
		for _, each := range watchers {
			each.catchUp()
		}
	}
	go every(time.Second, catchUp)
	go every(listEvery, func() { list(client, 0) })
	time.AfterFunc(duration*2/3, killLeader)

	began, compactTo := time.Now(), start
	for now := range time.Tick(writeEvery) {
		w.changeSomething()
		if int64(now.Sub(began)/compactEvery) > counts.compactions.Load() {
			w.compact(compactTo)
			compactTo = w.revision
		}
		if now.Sub(began) >= duration {
			break
		}
	}
	catchUp()
	list(client, 0)
	fmt.Printf("nothing is missing after %v: %d transactions, %d conflicts, %d events, %d progress reports, "+
		"%d paged lists, %d compactions, %d keys at the end\n", duration, counts.writes.Load(), counts.conflicts.Load(),
		counts.events.Load(), counts.reports.Load(), counts.lists.Load(), counts.compactions.Load(), len(w.objects))
}

func every(interval time.Duration, work func()) {
	for range time.Tick(interval) {
		work()
	}
}

func currentRevision(client *clientv3.Client) int64 {
	return must(client.Get(background, "/registry/health")).Header.Revision
}

type writer struct {
	client   *clientv3.Client
	objects  map[string]object
	revision int64
}

func pod(number int) string {
	return fmt.Sprintf("%steam-%02d/pod-%06d", pods, number%50, number)
}

// Returns a value that no other revision has.
func (w *writer) newValue() string {
	return fmt.Sprintf("%0200d", w.revision)
}

// Enters a change in the journal, and returns the operation that makes it.
func (w *writer) plan(key, value string) clientv3.Op {
	journal.Lock()
	defer journal.Unlock()
	after := object{value, w.revision}
	journal.changes = append(journal.changes, change{key, w.objects[key], after})
	if value == "" {
		delete(w.objects, key)
		return clientv3.OpDelete(key)
	}
	w.objects[key] = after
	return clientv3.OpPut(key, value)
}

func (w *writer) fill() {
	for number := 0; number < podsAtStart; {
		w.revision++
		var puts []clientv3.Op
		for ; len(puts) < 100; number++ {
			puts = append(puts, w.plan(pod(number), w.newValue()))
		}
		must(w.client.Txn(background).Then(puts...).Commit())
	}
}

func (w *writer) changeSomething() {
	key := pod(rand.Intn(podsAtStart * 11 / 10))
	if rand.Intn(500) == 0 {
		key = fmt.Sprint(secrets, rand.Intn(10))
	}
	old, exists := w.objects[key]
	switch die := rand.Intn(20); {
	case exists && die == 0:
		w.write(key, "")
	case exists && die <= 2:
		answer, _ := w.ifUnchanged(key, old.revision-1, clientv3.OpPut(key, "lost update"))
		check(!answer.Succeeded, "%s was changed by somebody who had an old revision", key)
		check(objectOf(answer.Responses[0].GetResponseRange().Kvs[0]) == old, "a conflict shows a wrong %s", key)
		counts.conflicts.Add(1)
	default:
		w.write(key, w.newValue())
	}
}

func (w *writer) write(key, value string) {
	known := w.objects[key].revision
	w.revision++
	answer, attempts := w.ifUnchanged(key, known, w.plan(key, value))
	// If an answer was lost, the next attempt finds the change already made.
	check(answer.Succeeded || attempts > 1, "%s does not have revision %d any more", key, known)
	check(answer.Header.Revision == w.revision, "got revision %d and not %d", answer.Header.Revision, w.revision)
	counts.writes.Add(1)
}

func (w *writer) ifUnchanged(key string, revision int64, then clientv3.Op) (answer *clientv3.TxnResponse, attempts int) {
	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", revision)
	answer = repeat(func() (*clientv3.TxnResponse, error) {
		attempts++
		return w.client.Txn(background).If(unchanged).Then(then).Else(clientv3.OpGet(key)).Commit()
	})
	return answer, attempts
}

// Compacts, and checks that exactly the revisions before this one are gone.
func (w *writer) compact(revision int64) {
	w.write("compact_rev_key", fmt.Sprint(revision))
	must(w.client.Compact(background, revision))
	_, err := w.client.Get(background, pod(0), clientv3.WithRev(revision-1))
	check(err == rpctypes.ErrCompacted, "a read of a compacted revision got: %v", err)
	late := <-w.client.Watch(background, pod(0), clientv3.WithRev(revision-1))
	check(late.CompactRevision == revision, "a watcher of a compacted revision got: %v", late)
	list(w.client, revision)
	watch(secrets, revision).catchUp()
	counts.compactions.Add(1)
	fmt.Printf("compacted to revision %d of %d\n", revision, w.revision)
}

// Lists all pods page by page and compares them with the journal. Revision 0 means now. Returns the list's revision.
func list(client *clientv3.Client, revision int64) int64 {
	var expected map[string]object
	for from, more := pods, true; more; {
		page := must(client.Get(background, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(pods)),
			clientv3.WithLimit(pageKeys), clientv3.WithRev(revision)))
		if revision == 0 {
			revision = page.Header.Revision
		}
		if expected == nil {
			expected = podsAt(revision)
		}
		check(page.Count == int64(len(expected)), "%d keys remain, but the count is %d", len(expected), page.Count)
		for _, pair := range page.Kvs {
			key := string(pair.Key)
			check(key >= from && objectOf(pair) == expected[key], "the list at %d has a wrong %v", revision, pair)
			delete(expected, key)
			from = key + "\x00"
		}
		more = page.More
	}
	check(len(expected) == 0, "the list at %d lacks %d keys", revision, len(expected))
	counts.lists.Add(1)
	return revision
}

func podsAt(revision int64) map[string]object {
	found := make(map[string]object, podsAtStart)
	for _, each := range changes() {
		if each.after.revision > revision {
			break
		} else if each.after.value == "" {
			delete(found, each.key)
		} else if strings.HasPrefix(each.key, pods) {
			found[each.key] = each.after
		}
	}
	return found
}

// Follows one kind of object, as the watch cache of an apiserver does.
type watcher struct {
	client *clientv3.Client
	prefix string
	// The position in the journal of the first change that the watcher has not passed.
	next int
	// The watcher has all events up to this revision.
	reached atomic.Int64
}

var withLeader = clientv3.WithRequireLeader(background)

func watch(prefix string, after int64) *watcher {
	w := &watcher{client: connect(), prefix: prefix}
	for w.due(after) != nil {
	}
	w.reached.Store(after)
	go func() {
		for {
			for response := range w.client.Watch(withLeader, prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(),
				clientv3.WithProgressNotify(), clientv3.WithRev(w.reached.Load()+1)) {
				// A stream may end during a long election. Then we open another one.
				if response.Err() != rpctypes.ErrNoLeader {
					w.take(response)
				}
			}
		}
	}()
	return w
}

func (w *watcher) take(response clientv3.WatchResponse) {
	succeed(response.Err())
	for _, event := range response.Events {
		got, due := change{string(event.Kv.Key), objectOf(event.PrevKv), objectOf(event.Kv)}, w.due(event.Kv.ModRevision)
		check(due != nil && *due == got, "a watcher got %v and not %v", got, due)
		w.reached.Store(event.Kv.ModRevision)
		counts.events.Add(1)
	}
	if response.IsProgressNotify() {
		missed := w.due(response.Header.Revision)
		check(missed == nil, "the progress report for %d has overtaken %v", response.Header.Revision, missed)
		check(response.Header.Revision >= w.reached.Load(), "a progress report goes back in time")
		w.reached.Store(response.Header.Revision)
		counts.reports.Add(1)
	}
}

// Returns the next change that this watcher should get, if there is one up to this revision, and moves past it.
func (w *watcher) due(revision int64) *change {
	for all := changes(); w.next < len(all) && all[w.next].after.revision <= revision; {
		w.next++
		if found := &all[w.next-1]; strings.HasPrefix(found.key, w.prefix) {
			return found
		}
	}
	return nil
}

// Asks for progress until the watcher has the current revision. An apiserver does this for a consistent read from its cache.
func (w *watcher) catchUp() {
	revision := currentRevision(w.client)
	until("the watcher reaches the current revision", func() bool {
		return w.client.RequestProgress(withLeader) == nil && w.reached.Load() >= revision
	})
}

"""Uses the key-value store with `etcd3` (gRPC) or `etcd3gw` (JSON), while the leader is killed.

Arguments: the addresses of the hosts, and the name of the library. testing/e2e/src/cluster/clients.rs explains the
rules. Both libraries take a single address, so each client uses one of the two hosts that survive. Neither has
elections of its own. Their users elect as Patroni does: the leader is whoever creates a key with its lease.
"""

import sys
import time

LEASE_SECONDS = 10
SURVIVORS = [address.split(":") for address in sys.argv[1].split(",")[1:]]


class Etcd3:
    def __init__(self, host, port):
        import etcd3

        self.client = etcd3.client(host, int(port))

    def members(self):
        return list(self.client.members)

    def get(self, key):
        return self.client.get(key)[0]

    def create(self, key, value, lease):
        return self.client.put_if_not_exists(key, value, lease)

    def try_lock(self, lock):
        return lock.acquire(timeout=0)

    def value_of(self, event):
        return event.value


class Etcd3gw:
    def __init__(self, host, port):
        import etcd3gw

        self.client = etcd3gw.client(host, int(port))

    def members(self):
        return self.client.members()

    def get(self, key):
        return next(iter(self.client.get(key)), None)

    def create(self, key, value, lease):
        return self.client.create(key, value, lease)

    def try_lock(self, lock):
        return lock.acquire()

    def value_of(self, event):
        return event["kv"].get("value", b"")


def use_keys(first, second, name):
    assert len(first.members()) == 3
    first.client.put(f"{name}/keys/a", "1")
    first.client.put(f"{name}/keys/b", "2")
    assert second.client.replace(f"{name}/keys/a", "1", "3")
    assert not second.client.replace(f"{name}/keys/a", "1", "4")
    assert [value for value, _ in first.client.get_prefix(f"{name}/keys/")] == [b"3", b"2"]
    assert first.client.delete(f"{name}/keys/a")
    assert second.get(f"{name}/keys/a") is None
    print("members, keys, transactions")


def take_turns(first, second, name):
    boss, witness = f"{name}/boss", f"{name}/witness"
    held, wanted = (each.client.lock(name, ttl=LEASE_SECONDS) for each in (first, second))
    events, cancel = second.client.watch(boss)
    term, next_term = first.client.lease(LEASE_SECONDS), second.client.lease(600)
    assert first.try_lock(held)
    assert first.create(boss, "first", term)
    # Nobody renews this lease. When it ends, the others would have ended too, had the new leader not renewed them.
    assert first.create(witness, "here", first.client.lease(LEASE_SECONDS + 2))

    input("kill the leader\n")

    while second.get(witness):
        held.refresh()
        term.refresh()
        assert not second.try_lock(wanted), "two clients have the lock"
        assert not second.create(boss, "second", next_term), "two clients lead"
        time.sleep(LEASE_SECONDS / 10)
    assert held.is_acquired()
    assert held.release()
    assert second.try_lock(wanted)
    term.revoke()
    assert second.create(boss, "second", next_term)
    assert [second.value_of(next(events)) for _ in range(3)] == [b"first", b"", b"second"]
    cancel()
    print("a lock, an election and a watch have held, and the next in line got its turn")


if __name__ == "__main__":
    library = {"etcd3": Etcd3, "etcd3gw": Etcd3gw}[sys.argv[2]]
    clients = [library(*address) for address in SURVIVORS]
    use_keys(*clients, sys.argv[2])
    take_turns(*clients, sys.argv[2])

# Uses the key-value store with z4t while the leader is killed. No command may fail, and no change may be made twice.
# Argument: the addresses of the hosts. testing/e2e/src/cluster/clients.rs explains the rules.
set -eu
changes=300
seen=$(mktemp)

# The watch is given only the host that will die.
"$Z4T" -t "${1%%,*}" kv watch count --revision 1 --count $changes > "$seen" &
watch=$!
trap 'kill $watch 2> /dev/null || true; rm "$seen"' EXIT

# The store is new, so its first change has revision 2. A change that is made twice would break the chain of revisions.
last=0
for revision in $(seq 2 $((changes + 1))); do
    "$Z4T" -t "$1" --timeout 30s set count "$revision" --if-revision $last > /dev/null
    last=$revision
    # We go on writing, so that the leader dies in the middle of it.
    [ "$revision" != 50 ] || echo 'kill the leader'
    [ "$revision" != 250 ] || read -r _
done

wait $watch
seq 2 $((changes + 1)) | sed 's/.*/&  set     count  &/' | diff - "$seen"
echo "$changes changes were made once each, and the watch has seen them in order"

//! The first page of help, and the frame of all others.
//!
//! The first page is written by hand: clap would list the nouns and stop there, and people look for verbs. A test
//! checks that it names every command.

/// The text that `z4t --help` prints. Its lines have at most 80 characters.
pub(super) const ROOT: &str = "\
z4t talks to a z4 server: push tasks, look at them, run the cluster.

Usage: z4t [OPTIONS] [COMMAND]

  z4t                           show problems, if there are any; same as status

Tasks
  task push QUEUE PAYLOAD       push a task, or one for each line of a file
  task wait ID                  wait until a task has ended; print its result
  task list QUEUE               list tasks; --state dead shows why tasks failed
  task search FILTER            find tasks in all queues, such as key = order-7
  task get | explain ID         show a task; say why a task is not running
  task run | redrive ID         run a task now; try a dead task again
  task copy ID                  push a copy; this runs a finished task again
  task update | cancel ID       change a waiting task; cancel a task
  task erase ID                 delete a task for good, with its payload
  task free-key QUEUE           free a key before its window ends
  task tail QUEUE               follow what happens to the tasks of a queue
  task export | import          write tasks as lines of JSON; bring them back
  consume QUEUE                 take tasks, or run a command for each
  consumer list [QUEUE]         show who consumes, and what they hold

Queues
  queue list | top              show all queues; the same, updated live
  queue get | stats QUEUE       show its settings; show its counts and rates
  queue forecast QUEUE          show how many tasks come due in the next hours
  queue failures | types QUEUE  group failures by cause; compare its task types
  queue explain QUEUE           say why its tasks are not delivered
  queue pause | resume QUEUE    stop deliveries; start them again
  queue create | set QUEUE      set retries, limits, retention and so on
  queue purge | redrive QUEUE   delete its tasks; try its dead tasks again
  queue delete | events QUEUE   delete an empty queue; show past events
  queue group | policy          limits per customer; defaults for many queues

Steps
  task predecessors ID          show the results that a task has waited for
  batch open | close            count tasks together, and get a callback
  batch list | get              show how far batches have come
  batch retry | cancel ID       try its dead tasks again; cancel its tasks
  task send-back ID             move a dead letter back to where it died
  queue send-back QUEUE         the same for a whole dead-letter queue
  queue pending QUEUE           list follow-ups that wait for a full queue
  outbox schema                 print the table for tasks from PostgreSQL

Schedules
  schedule create | set         create tasks at regular times
  schedule list | get | next    show schedules and their next times
  schedule pause | resume       stop a schedule; start it again
  schedule run | history        create a task now; show what happened before
  schedule delete | declare     delete a schedule; replace a whole set

Alerts
  status --check                set the exit code by the worst alert
  alert list | ack QUEUE        show all alerts; acknowledge dead tasks
  alert notify QUEUE            get a task when an alert starts or ends
  silence create | list         mute alerts for a while; show what is muted
  silence delete SILENCE        end a silence now

Queues as code
  export                        write queues, policies, schedules and roles
  apply -f FILE                 make the cluster match such a file

Key-value store (get, set, delete and scan also work without kv)
  kv get | set | delete KEY     read a key; set it to a value; delete it
  kv scan [PREFIX]              list keys with their values
  kv watch | txn                follow changes; change several keys at once
  kv import FILE                take over from etcd, by its snapshot

SQL
  sql STATEMENT                 ask about tasks, queues and keys; also -o csv

Security
  user create | list | remove   users; create prints the token to log in with
  user grant | revoke NAME      give a user a role; take it away
  user token | certificate NAME make another token; sign a client certificate
  user quota NAME               limit its pushes, tasks, bytes and connections
  role list | create | remove   roles say what users may do
  role allow | disallow NAME    add verbs to a role; take them back
  whoami | audit                show what you may do; show who has changed what
  ca                            print the CA, for other programs
  context add | list | remove   keep clusters and their logins under names
  context use | show            switch to one; show what z4t would use now

Cluster
  host list | add | remove      the hosts (also: add-peer, remove-peer)
  host drain | undrain HOST     move all data off a host; let it hold data again
  host tag | grace              set zones; how long to wait for a missing host
  host can-stop | keep HOST     may it be stopped now? remove all other hosts
  upgrade status | hold         show versions; keep the way back open
  upgrade finish                use the formats of the new release
  shard list | show | verify    show leaders and problems; compare all copies
  shard create | split | delete add a shard; divide a task shard; delete one
  shard update | move SHARD     set the rules for its copies; move one copy
  shard voters COUNT|auto       how many hosts may fail: two of 5 voters
  shard transfer-leader         make another host the leader
  replica list                  show each copy of each shard
  replica create | delete       add a copy on a host; remove one
  replica promote | demote      let a copy vote; make it a read replica
  events --cluster              show what happened to hosts and shards
  info | diagnostic             details of a host, as JSON
  bug-report                    collect the facts about a bug in z4
  ping | health | version       does the host answer? is it ready? its version
  clock advance DURATION        let time pass on `z4 dev`, the server for tests
  completions SHELL             let the tab key complete commands and names

Disasters
  backup create | list | verify save everything to a folder or to S3; check it
  restore FROM                  fill a new cluster, or bring back one queue
  shard salvage SHARD           give up just the rows that have no good copy
  rescue plan | apply           go on after most hosts are lost for good
  rescue takeover               let the standby go on without the main region

Options
  -t, --target HOST:PORT        a host of the cluster, or several: a:6355,b:6355
                                [env: Z4_TARGET] [default: localhost:6355]
      --url URL                 z4://TOKEN@a,b,c?ca=HASH [env: Z4_URL]
      --context NAME            a saved cluster and login [env: Z4_CONTEXT]
      --token TOKEN             log in with a token [env: Z4_TOKEN]
      --token-file FILE         the same from a file [env: Z4_TOKEN_FILE]
      --secret-file FILE        log in as an admin [env: Z4_SECRET_FILE]
      --cert-file FILE          log in with a certificate [env: Z4_CERT_FILE]
      --key-file FILE           the key of that certificate [env: Z4_KEY_FILE]
      --ca-file FILE            trust these CAs [env: Z4_CA_FILE]
  -o, --output FORMAT           table, wide (all columns, full times) or json
      --timeout DURATION        give up on a call after this long [default: 5s]
  -h, --help                    show help, also for a command: z4t task push -h
  -V, --version                 show the version of z4t

Options count before variables, and variables before the current context. Other
users of a machine can see options, so better keep a token in a variable.
Durations are 250ms, 30s, 5m, 2h, 7d, 1h30m or '4 min'. Times are
2030-01-31T09:30:00Z, now+90m or now-1h. In place of QUEUE or ID, you can write
-q QUEUE or -id ID anywhere in the command.
Exit codes: 0 ok, 1 failed, 2 wrong command line, 3 not found, 4 conflict,
5 not allowed, 6 unavailable or timeout.

Examples
  z4t task push shop/mail 'hello' --delay 5m
  z4t task list shop/mail --state dead
  z4t consume shop/mail --count 10 --idle 5s
";

/// The template for the help of each command: its own arguments and options, an example, and two lines about the
/// options that all commands share.
pub(super) const TEMPLATE: &str = "\
{about-with-newline}
{usage-heading} {usage}

{all-args}{after-help}

Options of every command: -t HOST:PORT, -o table|wide|json, --timeout DURATION
To log in: Z4_URL, --context NAME or --secret-file FILE; see `z4t --help`
";

//! Command lines that must be accepted or refused, and how other spellings are read.

use std::assert_matches;

use super::*;

fn parse_line(line: &str) -> Result<Cli, clap::Error> {
    parse(line.split(' ').map(OsString::from))
}

#[track_caller]
fn arranged(typed: &str, expected: &str) {
    let args = aliases::arrange(typed.split(' ').map(OsString::from).collect(), &command());
    let args: Vec<String> = args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
    assert_eq!(args.join(" "), expected);
}

#[test]
fn the_first_page_fits_on_a_screen() {
    assert!(help::ROOT.lines().count() <= 60);
    assert!(help::ROOT.lines().all(|line| line.chars().count() <= 80));
}

#[test]
fn the_full_help_names_every_command() {
    fn walk(command: &Command, path: &str) {
        for each in command.get_subcommands().filter(|each| each.get_name() != "help") {
            let name = each.get_name();
            if each.has_subcommands() && path.is_empty() {
                walk(each, name);
                continue;
            }
            let lines = ALL_COMMANDS.lines().filter(|line| path.is_empty() || line.trim().starts_with(path));
            let mut words = lines.flat_map(|line| line.split([' ', '|', ',', '(', ')', ';']));
            assert!(words.any(|word| word == name), "{path} {name} is missing from `z4t help all`");
        }
    }
    Cli::command().debug_assert();
    walk(&command(), "");
    assert!(ALL_COMMANDS.lines().all(|line| line.chars().count() <= 80));
}

#[test]
fn every_command_has_examples_that_are_commands() {
    fn walk(command: &Command, path: &str, examples: &[(String, String)]) {
        let has = examples.iter().any(|(of, _)| of == path);
        assert!(has, "{path} has no example");
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for line in help.lines().filter(|line| line.starts_with("  ")) {
            assert!(line.len() <= 80, "a line break would break an example of {path}: {line}");
        }
        for each in command.get_subcommands().filter(|each| each.get_name() != "help") {
            walk(each, format!("{path} {}", each.get_name()).trim(), examples);
        }
    }
    let examples = examples();
    for each in command().get_subcommands().filter(|each| each.get_name() != "help") {
        walk(each, each.get_name(), &examples);
    }
    for (of, example) in examples {
        // Enough of a shell for these lines.
        let line = example.split(" && ").next().expect("a command").split(" > ").next().expect("a command");
        let line = line.split(" < ").next().expect("a command");
        let id = "00000000000000000000000007";
        let mut line = line.replace("$LETTER", id);
        if let (Some(start), Some(end)) = (line.find("$(z4t "), line.rfind(')')) {
            line.replace_range(start..=end, id);
        }
        let mut words: Vec<OsString> = Vec::new();
        for (at, part) in line.split('\'').enumerate() {
            match at % 2 {
                0 => words.extend(part.split_whitespace().map(OsString::from)),
                _ => words.push(part.into()),
            }
        }
        assert!(parse(words.clone()).is_ok(), "{of}: {example}\n{:?}", parse(words).err());
    }
}

#[test]
fn other_spellings_mean_the_same() {
    arranged("z4t -t h:1 -q jobs consume --count 3", "z4t -t h:1 consume jobs --count 3");
    arranged("z4t consume --count 3 -q jobs", "z4t consume jobs --count 3");
    arranged("z4t task list --queue=jobs --state dead", "z4t task list jobs --state dead");
    arranged("z4t -qjobs task tail", "z4t task tail jobs");
    arranged("z4t drain --id peer2", "z4t host drain peer2");
    arranged("z4t nodes", "z4t nodes list");
    arranged("z4t -id peer1 remove-peer", "z4t remove-peer peer1");
    arranged("z4t -id=peer1 host remove -y", "z4t host remove peer1 -y");
    arranged("z4t -p h:2 -id peer2 add-peer", "z4t add-peer peer2 --peer h:2");
    arranged("z4t add-peer --peer h:2 --id peer2", "z4t add-peer peer2 --peer h:2");
    arranged("z4t -q jobs task get --key order-7", "z4t task get jobs --key order-7");
    arranged("z4t queues", "z4t queues list");
    arranged("z4t -o json tasks jobs --state dead", "z4t -o json tasks list jobs --state dead");
    arranged("z4t pause jobs --note pause", "z4t queue pause jobs --note pause");
    arranged("z4t explain jobs", "z4t queue explain jobs");
    arranged("z4t retry 00000000000000000000000007", "z4t task redrive 00000000000000000000000007");
}

#[test]
fn what_only_looks_like_another_spelling_is_left_alone() {
    for line in [
        "z4t",
        "z4t -idle -i d",
        "z4t ping -q jobs",
        "z4t queue get jobs --id 7",
        "z4t queue pause jobs --note -q",
        "z4t task push jobs -- -q -id",
        "z4t queues --help",
        "z4t queue",
        "z4t task push jobs queues",
        "z4t -q",
    ] {
        arranged(line, line);
    }
}

#[test]
fn the_lines_of_the_manual_are_accepted() {
    for line in [
        "z4t",
        "z4t status",
        "z4t -t localhost:6355 info",
        "z4t -t localhost:6355 -q jobs consume",
        "z4t -t localhost:6355 -q jobs consume --count 3 --idle 250ms",
        "z4t -q jobs consume --count 1 --nack broken --slow-group 24h --retry-after 5s",
        "z4t -q jobs consume --count 1 --nack broken --dead",
        "z4t -q jobs consume --exec true --parallel 4 --count 9",
        "z4t -t localhost:6355 -p localhost:6456 -id peer1 add-peer",
        "z4t -t localhost:6355 -id peer1 remove-peer",
        "z4t add-peer --peer peer2:6356 --id peer2",
        "z4t host add peer2 peer2:6356",
        "z4t host remove peer2 --yes",
        "z4t shard list",
        "z4t shard verify -o json",
        "z4t shard verify 0 3",
        "z4t shard transfer-leader 3 peer2",
        "z4t ping",
        "z4t health",
        "z4t version",
        "z4t task push jobs hello --deliver-at +90m --priority 0 --max-attempts 3 --ttl 7d --meta a=b --meta c=",
        "z4t task push jobs - --delay 30s --repeat 1000 -o json",
        "z4t task push jobs @file --request-id order-7",
        "z4t task push jobs @file --lines --skip 1000 --request-id order-7",
        "z4t task list jobs --stale",
        "z4t task get --stale 00000000000000000000000007",
        "z4t task list jobs --state dead --from 2024-01-01T00:00:00Z --to +1h --limit 10",
        "z4t task list jobs --from -1d --to -1h",
        "z4t task push jobs x --group acme",
        "z4t task list jobs --filter failures>2",
        "z4t task explain 00000000000000000000000007",
        "z4t -id 00000000000000000000000007 task explain",
        "z4t -q jobs task explain --key order-7",
        "z4t -q jobs task redrive --key order-7 --key order-8 --rate 10/s",
        "z4t task update 00000000000000000000000007 --deliver-at +2h --priority 3 --payload @x --metadata a=b --if-etag e",
        "z4t task update -q jobs --filter state=due --delay 5m --dry-run",
        "z4t task run 00000000000000000000000007 00000000000000000000000008",
        "z4t task retry 00000000000000000000000007 --rate 10/s",
        "z4t task cancel -q jobs --filter group=acme --dry-run",
        "z4t task cancel jobs --filter group=acme --yes",
        "z4t queue redrive jobs --filter last_error:timeout --rate 100/s --dry-run",
        "z4t queue explain jobs",
        "z4t queue group set jobs acme --weight 3 --concurrency 2 --rate 5/s --burst 7 --serial",
        "z4t queue group set jobs acme --serial=false --unset rate",
        "z4t queue group get jobs acme",
        "z4t queue groups jobs -o json",
        "z4t queue ls",
        "z4t queue list jobs/* -o wide",
        "z4t queue get jobs --timeout 250ms",
        "z4t queue get jobs --effective",
        "z4t queue create jobs --lease 30s --retry 1s:1h:200:20 --max-attempts 3 --retention 7d --retention-count 1000",
        "z4t queue set jobs --retry 5s",
        "z4t queue set jobs --ttl 1d --priority 0 --max-backlog 10 --rate 100/s --burst 5 --concurrency 7",
        "z4t queue set jobs --group-concurrency 1 --group-rate 0.5/s --group-weight 3 --serial --ageing 1m",
        "z4t queue set jobs --breaker 95:20:1m:5m --events 1000 --non-retryable gone --non-retryable never",
        "z4t queue set jobs --serial=false --unset rate --unset groups.weight --if-etag 0000000000000001 --create",
        "z4t queue pause jobs --reason broken --author ann",
        "z4t queue unpause jobs",
        "z4t queue purge jobs --state waiting,dead --yes",
        "z4t queue purge jobs --all",
        "z4t queue delete jobs --if-etag 0000000000000001",
        "z4t queue stats jobs -o json",
        "z4t queue events jobs --type dead,failed --limit 5",
        "z4t queue set jobs --events-kept 1000",
        "z4t queue top --interval 500ms --count 2 --rows 5",
        "z4t queue top jobs",
        "z4t schedule list",
        "z4t schedule next --cron @daily --timezone Europe/Berlin",
        "z4t task tail -q jobs --from earliest --count 3 --idle 1s --type acked",
        "z4t -q jobs task tail --from 0107000000000000000100000000000000",
        "z4t completions zsh",
    ] {
        assert!(parse_line(line).is_ok(), "{line}: {:?}", parse_line(line).err());
    }
}

#[test]
fn a_command_for_one_task_does_not_suggest_a_filter() {
    let Ok(Cli { verb: Some(Verb::Task(TaskVerb::Get { one, .. })), .. }) = parse_line("z4t task get jobs")
    else {
        panic!("the line is valid");
    };
    let error = one.named().err().expect("a queue is not an ID").to_string();
    assert!(error.ends_with("add --key"), "{error}");
}

#[test]
fn what_cannot_be_is_refused_with_code_2() {
    for line in [
        "z4t nonsense",
        "z4t task push jobs",
        "z4t task push jobs x --priority 256",
        "z4t task push jobs x --priority -1",
        "z4t task push jobs x --delay -5s",
        "z4t task push jobs x --delay 5",
        "z4t task push jobs x --delay 5s --deliver-at +5s",
        "z4t task push jobs x --deliver-at yesterday",
        "z4t task push jobs x --meta novalue",
        "z4t task push jobs x --repeat 0",
        "z4t task push jobs x --skip 5",
        "z4t task push jobs @x --lines --key k",
        "z4t schedule next jobs daily --time-zone UTC",
        "z4t task cancel --dry-run",
        "z4t task get",
        "z4t queue redrive jobs --rate 0",
        "z4t queue group set jobs",
        "z4t task push jobs x --request-id r --repeat 2",
        "z4t task list jobs --state happy",
        "z4t -q jobs consume --count 0",
        "z4t -q jobs consume --parallel 4",
        "z4t -q jobs consume --exec true --parallel 0",
        "z4t -q jobs consume --exec true --nack broken",
        "z4t -q jobs consume --nack broken --slow-group 25h",
        "z4t -q jobs consume --nack broken --dead --retry-after 5s",
        "z4t queue create jobs --rate fast",
        "z4t queue create jobs --rate 0/s",
        "z4t queue create jobs --burst 3",
        "z4t queue create jobs --retry 1",
        "z4t queue create jobs --retention-count 3",
        "z4t queue create jobs --unset rate",
        "z4t queue create jobs --breaker 0:x",
        "z4t queue purge jobs --all --state dead",
        "z4t -q jobs task tail --from yesterday",
        "z4t queue top --interval 1ms",
        "z4t shard transfer-leader 3",
        "z4t shard create locks",
        "z4t shard create locks --kind locks --require ssd",
        "z4t replica create --shard kv",
        "z4t host tag peer1 zone",
        "z4t host add peer2",
        "z4t ping -q jobs",
        "z4t ping --timeout 0s",
    ] {
        assert_eq!(parse_line(line).expect_err(line).exit_code(), 2, "{line}");
    }
}

#[test]
fn tasks_are_named_by_id_key_or_filter() {
    let named = |line: &str| match parse_line(line).expect(line).verb {
        Some(Verb::Task(TaskVerb::Cancel { which, .. })) => which.named(),
        other => panic!("{other:?}"),
    };
    let id = "00000000000000000000000007";
    assert!(
        matches!(named(&format!("z4t task cancel {id} {id}")), Ok(NamedTasks::Ids(ids)) if ids.len() == 2)
    );
    assert!(
        matches!(named("z4t task cancel jobs --key a --key b"), Ok(NamedTasks::Keys { keys, .. }) if keys.len() == 2)
    );
    assert!(
        matches!(named("z4t -q jobs task cancel --filter a:b"), Ok(NamedTasks::Filter { queue, .. }) if queue == "jobs")
    );
    let refused = |line: &str| named(line).err().expect(line).to_string();
    assert!(refused("z4t task cancel jobs").contains("add --key or --filter"));
    assert!(refused(&format!("z4t task cancel jobs {id}")).contains("omit the queue"));
    assert!(refused(&format!("z4t task cancel {id} jobs --filter a:b")).contains("no IDs"));
    assert!(refused(&format!("z4t task cancel {id} {id} --if-etag e")).contains("a single task"));
}

#[test]
fn add_node_and_remove_node_are_other_names_for_the_peer_commands() {
    let verb = |line: &str| parse_line(line).expect(line).verb;
    assert_matches!(verb("z4t add_node 2 h:6356 --learner"), Some(Verb::AddPeer(add)) if add.learner);
    assert_matches!(verb("z4t remove_node 2"), Some(Verb::RemovePeer(remove)) if remove.host == "2");
}

#[test]
fn an_error_names_the_right_word() {
    let said = |line: &str| parse_line(line).expect_err(line).to_string();
    assert!(said("z4t worker jobs").contains("z4t consume QUEUE"));
    assert!(said("z4t worker --exec cat").contains("z4t consume QUEUE"));
    assert!(said("z4t task list jobs --state failed").contains("did you mean dead?"));
    assert!(said("z4t cordon peer2").contains("z4t host drain"));
    assert!(said("z4t queue drain jobs").contains("z4t queue purge"));
    assert!(said("z4t logs").contains("z4t task tail"));
    assert!(said("z4t task push jobs -f x").contains("@FILE"));
    assert!(said("z4t queue pause").contains("z4t queue list shows"));
    let usage = said("z4t -t h:1 queue stats");
    assert!(usage.contains("Usage: z4t queue stats <QUEUE>\n"), "{usage}");
}

#[test]
fn h_with_a_host_is_an_error_and_not_the_help() {
    let code =
        |line: &str| super::parse(line.split(' ').map(Into::into)).expect_err("does nothing").exit_code();
    for line in [
        "z4t -h db1 set a b",
        "z4t -hdb1 set a b",
        "z4t set a b -h db1",
        "z4t -h host set a b",
        "z4t -h db1",
        "z4t -t a:1 -hdb1 set a b",
    ] {
        assert_eq!(code(line), 2, "{line}");
    }
    for line in ["z4t -h", "z4t -h task", "z4t task push -h", "z4t set a -h -o json"] {
        assert_eq!(code(line), 0, "{line}");
    }
}

#[test]
fn help_all_is_recognized_among_global_options() {
    let is_help_all = |line: &str| {
        let args: Vec<std::ffi::OsString> = line.split(' ').map(Into::into).collect();
        super::parse(args.clone()).is_err_and(|error| super::is_help_all(&error, &args))
    };
    assert!(is_help_all("z4t help all"));
    assert!(is_help_all("z4t -t peer1:6355 help all"));
    assert!(is_help_all("z4t help all -o json"));
    assert!(!is_help_all("z4t task push help all --no-such-option"));
}

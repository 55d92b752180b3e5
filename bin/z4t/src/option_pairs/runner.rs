//! Runs thousands of command lines in one process, because starting `z4t` costs much more than a typical command.
//!
//! Commands use the real standard streams, environment and working directory. So the test starts itself again as a
//! child process, in a temporary folder and with files as its streams. The child reads its own output from there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::os::fd::AsFd as _;
use std::process::Command;

use clap::FromArgMatches as _;
use z4_testkit::{Process, ReservedPort, Servers, TIMEOUT, isolate, until, until_blocking};

use super::samples::Samples;
use crate::args::{self, Cli};
use crate::failure::Failure;
use crate::output;

/// This variable is set only in the child process. It holds the parent's process ID.
const CHILD_VARIABLE: &str = "OPTION_PAIRS_CHILD";
/// The exit code for a wrong command line.
const USAGE: u8 = 2;

/// The servers that a command runs against.
#[derive(Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Topology {
    /// `z4 dev`.
    SingleHost,
    /// Three secured hosts.
    Cluster,
}

/// Starts the servers, and calls `check` in a child process. Panics if it returns any problems.
pub(super) fn in_child_process(topology: Topology, check: &dyn Fn(&mut Runner) -> Vec<String>) {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        let problems = check(&mut Runner::new());
        return fs::write("problems", problems.join("\n")).expect("is writable");
    }

    z4_testkit::begin_test();
    let this_program = std::env::current_exe().expect("has a path");
    // Cargo tells only integration tests where the programs are. It builds unit tests somewhere below them.
    let z4 = this_program.ancestors().map(|folder| folder.join("z4")).find(|path| path.is_file());
    let z4 = z4.expect("run `cargo build -p z4` first");

    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    for (name, text) in Samples::read().files {
        fs::write(path(&name), text).expect("is writable");
    }
    let secret = Command::new(&z4).args(["secret", "new"]).output().expect("starts").stdout;
    fs::write(path("backup.key"), secret).expect("is writable");

    let mut child = Command::new(this_program);
    isolate(&mut child)
        .args(["--exact", std::thread::current().name().expect("is named after the test")])
        // With more threads, the harness would print a notice about slow tests into some command's output.
        .args(["--include-ignored", "--nocapture", "--test-threads=1"])
        .current_dir(&folder)
        .env(CHILD_VARIABLE, std::process::id().to_string())
        .env("XDG_STATE_HOME", path("state"))
        .env("Z4_CONTEXTS_FILE", path("contexts"))
        .stdin(File::open(path("stdin")).expect("is a sample file"))
        .stdout(File::create(path("stdout")).expect("is writable"))
        .stderr(File::create(path("stderr")).expect("is writable"));

    match topology {
        Topology::SingleHost => {
            let port = ReservedPort::reserve();
            let mut command = Command::new(&z4);
            isolate(&mut command).args(["dev", "--port", &port.number().to_string()]);
            let mut server = Process::new(command, path("z4.log"));
            server.start().expect("starts");
            child.env("Z4_TARGET", port.address()).status().expect("starts");
            server.check().expect("the server survives");
        }
        Topology::Cluster => {
            let mut servers = Servers::new(folder.path(), 3, || Command::new(&z4)).expect("a folder");
            for index in 0..3 {
                servers[index].set("Z4_TASK_SHARDS", "1");
            }
            servers.secure().expect("a secret");
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(servers.start()).expect("they start");
            child.env("Z4_SECRET_FILE", servers.secret_file());
            child.env("Z4_TARGET", servers.addresses().join(",")).status().expect("starts");
            servers.check().expect("the servers survive");
        }
    }

    let Ok(problems) = fs::read_to_string(path("problems")) else {
        let log = fs::read_to_string(path("stderr")).expect("is text");
        panic!("the child process crashed:\n{}", &log[log.rfind("$ z4t").unwrap_or(0)..]);
    };
    assert!(problems.is_empty(), "\n{problems}");
}

/// How a command ended.
pub(super) struct Outcome {
    pub(super) code: u8,
    pub(super) stdout: String,
    /// What it printed on stderr. Empty after a success.
    pub(super) error: String,
}

impl Outcome {
    pub(super) fn is_success(&self) -> bool {
        self.code == 0
    }

    pub(super) fn is_usage_error(&self) -> bool {
        self.code == USAGE
    }

    /// Returns clap's list of missing arguments, if that is the error.
    pub(super) fn missing_arguments(&self) -> Option<&str> {
        self.error.split_once("required arguments were not provided:")?.1.split("Usage:").next()
    }
}

/// Runs command lines inside the child process.
pub(super) struct Runner {
    parser: clap::Command,
    stdout: File,
    stderr: File,
    /// The values of placeholders such as `{id}`.
    placeholders: BTreeMap<String, String>,
    /// The value of `{n}`, which makes names unique.
    serial: u64,
}

impl Runner {
    fn new() -> Self {
        let [stdout, stderr] =
            ["stdout", "stderr"].map(|name| File::open(name).expect("the parent created it"));
        let mut runner =
            Self { parser: args::command(), stdout, stderr, placeholders: BTreeMap::new(), serial: 0 };
        until_blocking("the server is ready", || runner.run("health").is_success());
        runner
    }

    /// Advances `{n}`, and runs lines that must succeed. `{id} = LINE` saves the field `id` of the line's JSON output.
    pub(super) fn prepare(&mut self, lines: &[String]) -> Result<(), String> {
        self.serial += 1;
        self.placeholders.insert("{n}".to_owned(), self.serial.to_string());

        for line in lines {
            let (placeholder, line) = line.split_once(" = ").unwrap_or(("", line));
            let outcome = self.run(&format!("{line} -o json"));
            if !outcome.is_success() {
                return Err(format!("cannot prepare with `{line}`: {}", outcome.error));
            }
            if !placeholder.is_empty() {
                let json: serde_json::Value =
                    serde::Deserialize::deserialize(&mut serde_json::Deserializer::from_str(&outcome.stdout))
                        .unwrap_or_default();
                let field = placeholder.trim_matches(['{', '}']).rsplit(':').next().unwrap_or_default();
                let value = json.pointer(&format!("/{field}"));
                let value = value.ok_or_else(|| format!("no {placeholder} in {}", outcome.stdout))?;
                self.placeholders.insert(placeholder.to_owned(), value.to_string().replace('"', ""));
            }
        }
        Ok(())
    }

    pub(super) fn run(&mut self, line: &str) -> Outcome {
        // Some commands install signal handlers, so this process would survive a Ctrl-C.
        let parent = std::os::unix::process::parent_id().to_string();
        assert_eq!(std::env::var(CHILD_VARIABLE), Ok(parent), "the test was stopped");

        let mut line = format!("z4t {line} --timeout {}s", TIMEOUT.as_secs());
        for (placeholder, value) in &self.placeholders {
            line = line.replace(placeholder, value);
        }

        // After a panic, the parent shows the log from this line on.
        output::talk(format_args!("$ {line}"));
        self.stderr.seek(io::SeekFrom::End(0)).expect("is a file");
        File::from(io::stdin().as_fd().try_clone_to_owned().expect("is open")).rewind().expect("is a file");

        let failure = self.execute(&line).err();
        let code = failure.as_ref().map_or(0, Failure::code);
        let error = failure.map(|failure| {
            let _ = failure.report();
            io::read_to_string(&self.stderr).expect("is text").trim().to_owned()
        });
        Outcome {
            code,
            stdout: io::read_to_string(&self.stdout).expect("is text"),
            error: error.unwrap_or_default(),
        }
    }

    fn parse(&mut self, line: &str) -> Result<Cli, Failure> {
        let matches = self.parser.try_get_matches_from_mut(words(line));
        let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches));
        cli.map_err(|error| Failure::Usage(error.to_string()))
    }

    fn execute(&mut self, line: &str) -> Result<(), Failure> {
        let cli = self.parse(line)?;

        let needs_worker = line.starts_with("z4t task push ") && line.contains(" --wait ");
        let worker = needs_worker
            .then(|| self.parse(&format!("z4t consume q{} --exec cat --timeout 2m", self.serial)));
        let worker = async { Some(Box::pin(crate::verbs::run(worker?.expect("is valid"))).await) };

        // `--follow` never ends, so we stop it when it has printed something.
        let is_endless = line.contains(" --follow ");
        let printed_bytes = || self.stdout.metadata().expect("is a file").len();
        let printed_before = printed_bytes();
        crate::run(async {
            tokio::select! {
                result = tokio::time::timeout(TIMEOUT, Box::pin(crate::verbs::run(cli))) => {
                    result.expect("the command does not hang")
                }
                Some(result) = worker => panic!("the worker ended: {result:?}"),
                () = until("the first output", async || printed_bytes() > printed_before), if is_endless => Ok(()),
            }
        })
    }
}

/// Splits a line at the spaces outside of single quotes.
fn words(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = line.split(|letter| {
        is_quoted ^= letter == '\'';
        letter == ' ' && !is_quoted
    });
    words.filter(|word| !word.is_empty()).map(|word| word.replace('\'', "")).collect()
}

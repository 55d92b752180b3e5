//! `z4 server`: runs one host.
//!
//! First the ports are opened, then the data directories, so that a second server started by mistake fails before it
//! touches any data. Then the host starts, and at last its doors open. A signal stops everything in the reverse order:
//! other hosts take over the shards it leads, consumers are told, running calls are answered, and the host writes a
//! last checkpoint and seals its log.
//!
//! A host that does not belong to a cluster starts as well. Its log says what it waits for, and it refuses calls until
//! then.
//!
//! Exit codes: 0 stopped by a signal, 1 could not start, 2 wrong configuration, 3 stopped because of an error.

mod backups;
mod desired_hosts;
pub(crate) mod dev;
mod doors;
mod limits;
mod log_queue;
mod logs;
mod run;
mod shortages;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use z4_local_cluster::say;

use crate::config::{
    Error, Flags, RawValue, ResolvedSettings, Settings, ShortFlags, parse_file, parse_members, resolve,
};
pub(crate) use backups::Backups;
pub(crate) use run::Signals;

/// Exit code for a wrong configuration.
const USAGE: u8 = 2;

/// Options of `z4 server`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  z4 server --peer-id a --bootstrap-cluster     create a single-host cluster
  z4 server --peer-id b --join host-a:6356      add a host to it

`z4 server --help` lists all settings, with more examples. For local development, use `z4 dev`.")]
#[command(after_long_help = "Examples:
  z4 server --peer-id a --bootstrap-cluster          a new cluster of one host, data in ./z4data and ./z4peer
  z4 server --peer-id b --join host-a:6356           a new host that joins host-a's cluster
  z4 server --peer-id a --initial-peers a=host-a:6356,b=host-b:6356,c=host-c:6356
                                                     three hosts that form a cluster; each has its own --peer-id
  Z4_PEER_ID=a z4 server -c z4.toml                  settings from a file, with lower-case names: service_port = 6355
  z4 server --peer-id a --check-config               show the settings and where they come from
  z4 server --peer-id a --service-port 0 --print-ports
  z4 server --port 9000 --remote-port 9001 --remote-port 9002
                                                     one of three hosts on this machine
  z4 server -c cluster.conf --id 0 -s DIR            the same with {\"cluster\": {\"0\": [\"127.0.0.1\", 9000], …}}

Flags take precedence over environment variables, which take precedence over the file. SIGTERM, SIGINT and SIGHUP stop
the server gracefully within ten seconds, unless --stop-when-safe makes it wait. A second signal stops it immediately.

Exit code: 0 stopped by a signal, 1 could not start, 2 invalid configuration, 3 stopped because of an error; see the log.")]
pub(crate) struct Arguments {
    /// Configuration file: TOML or JSON. Example: -c /etc/z4.toml
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the resulting configuration as JSON, with the source of each setting, and exit
    #[arg(long)]
    check_config: bool,
    /// Print the ports as a line of JSON on stdout as soon as they are open
    #[arg(long, hide_short_help = true)]
    print_ports: bool,
    /// End at once when standard input is closed. `z4 demo --stay` uses this, so that its hosts end with it
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    short: ShortFlags,
}

/// Runs the server until it is stopped or fails.
///
/// # Errors
/// If it cannot start; the message says what to do.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let loaded =
        load(arguments).and_then(|resolved| Settings::new(&resolved).map(|settings| (resolved, settings)));
    let (resolved, settings) = match loaded {
        Ok(loaded) => loaded,
        Err(error) => {
            eprintln!("z4 server: {error}");
            return Ok(ExitCode::from(USAGE));
        }
    };
    if arguments.check_config {
        let mut json = resolved.to_json();
        if resolved.is_default("peer_advertise_addr") && !settings.advertise_open {
            let address = &settings.host.advertise;
            json["peer_advertise_addr"] = serde_json::json!({ "value": address, "source": "initial_peers" });
        }
        say!("{json:#}");
        eprintln!("z4 server: the configuration is valid");
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.exit_with_stdin {
        exit_with_stdin()?;
    }
    logs::start(settings.debug)?;
    limits::raise_open_files();
    run::serve(settings, run::ServerMode::Server, arguments.print_ports)
}

/// Starts a thread that ends the process when standard input is closed.
fn exit_with_stdin() -> Result<()> {
    let watch = || {
        // An input that cannot be read counts as closed.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(0)
    };
    std::thread::Builder::new().name("z4-stdin".into()).spawn(watch).context("cannot start a thread")?;
    Ok(())
}

fn load(arguments: &Arguments) -> Result<ResolvedSettings, Error> {
    // Our variables are always valid text, so others can be skipped.
    let environment: BTreeMap<String, String> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let (mut flags, mut table, mut members, mut shown) =
        (arguments.flags.0.clone(), BTreeMap::new(), None, "--port".to_owned());
    if let Some(path) = &arguments.config {
        shown = path.display().to_string();
        let text = std::fs::read_to_string(path).map_err(|error| Error::File {
            path: shown.clone(),
            problem: format!("cannot read the file: {error}"),
        })?;
        table = parse_file(&shown, &text)?;
        members = table.remove("cluster").map(|_| parse_members(&shown, &text)).transpose()?;
    }
    for (key, value) in
        arguments.short.expand(members, flags.get("peer_id").or(environment.get("Z4_PEER_ID")))?
    {
        if arguments.short.is_flag(&key) {
            flags.entry(key).or_insert(value);
        } else {
            table.entry(key).or_insert(RawValue::Text(value));
        }
    }
    resolve(&flags, &environment, Some((&shown, &table)))
}

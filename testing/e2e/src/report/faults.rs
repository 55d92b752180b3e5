//! The faults of the report card. z4 does not know that it is being tested.
//!
//! Each host has an ext4 file system of its own, in a file. It runs with its own group id, by which the firewall knows
//! its connections. And it reads its clock through libfaketime.
//!
//! # Caveats
//! - A power cut loses what the kernel had not written. It does not tear sectors or lose a drive's cache; the simulator
//!   does that.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use z4_env::{Rng as _, SeededRng};
use z4_testkit::Servers;

use crate::recovery::{files, flip};
use crate::tools::{self, shell};

pub(super) const FIRST_GROUP: usize = 64_000;
/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`: the file system writes nothing more.
const SHUT_DOWN: &str = "python3 -Sc 'import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, struct.pack(\"I\", 2))'";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Kill,
    Freeze,
    Partition,
    PowerCut,
    /// All hosts lose power at once.
    Blackout,
    ClockStep,
    FullDisk,
    FlippedBits,
    /// A host comes back with an empty disk, so all its shards change their members.
    NewDisk,
}

/// Starts three hosts. With `skips_fsync`, eatmydata turns their fsync into nothing.
pub(super) async fn start(programs: &Path, skips_fsync: bool) -> Result<Servers> {
    let mut servers = Servers::new(&std::env::temp_dir(), 3, || Command::new(programs.join("z4")))?;
    let (folder, mut preload) =
        (servers.folder().to_owned(), vec![tools::install("faketime")?.join("libfaketimeMT.so.1")]);
    if skips_fsync {
        preload.push(tools::install("eatmydata")?.join("libeatmydata.so"));
    }
    for (at, server) in servers.iter_mut().enumerate() {
        let id = server.id.clone();
        shell(&folder, &format!("mkdir {id}; mkfs.ext4 -q -m 0 {id}.disk 600M; mount -o loop {id}.disk {id}; echo +0 > {id}.clock")).await?;
        server
            .command
            .gid((FIRST_GROUP + at) as u32)
            .envs([("FAKETIME_CACHE_DURATION", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        server.set("LD_PRELOAD", std::env::join_paths(&preload)?);
        server.set("FAKETIME_TIMESTAMP_FILE", folder.join(format!("{id}.clock")));
    }
    servers.start().await?;
    ensure!(!servers[0].log().contains("cannot be preloaded"), "{preload:?} cannot be loaded");
    if skips_fsync {
        // Otherwise the first power cut takes the whole cluster, which is too easy to notice.
        shell(&folder, "sleep 2; sync -f peer1 peer2 peer3").await?;
    }
    Ok(servers)
}

impl Fault {
    pub(super) const ALL: [Self; 9] = [
        Self::Blackout,
        Self::Kill,
        Self::Freeze,
        Self::Partition,
        Self::PowerCut,
        Self::ClockStep,
        Self::FullDisk,
        Self::FlippedBits,
        Self::NewDisk,
    ];

    pub(super) async fn begin(self, servers: &mut Servers, at: usize, rng: &mut SeededRng) -> Result<()> {
        let id = servers[at].id.clone();
        let cut = |ids: &str| {
            format!("for id in {ids}; do {SHUT_DOWN} $id; umount $id; mount -o loop $id.disk $id; done")
        };
        let line = match self {
            Self::Kill => return servers[at].kill(),
            Self::Freeze => return servers[at].signal(Signal::STOP),
            Self::Partition => {
                // Sometimes the third host still reaches both sides. Clients reach all hosts.
                let others = (1..=1 + rng.below(3).min(1) as usize).map(|next| (at + next) % 3);
                let rule = |(from, to): (usize, usize)| {
                    format!(
                        "meta skgid {} tcp dport {} drop; ",
                        FIRST_GROUP + from,
                        servers[to].peer.number()
                    )
                };
                let rules: String = others.flat_map(|other| [(at, other), (other, at)]).map(rule).collect();
                format!(
                    "nft 'table ip z4 {{ chain out {{ type filter hook output priority 0; {rules} }}; }}'"
                )
            }
            Self::PowerCut => servers[at].kill().map(|()| cut(&id))?,
            Self::Blackout => {
                servers.iter_mut().try_for_each(|server| server.signal(Signal::STOP))?;
                servers.iter_mut().try_for_each(|server| server.kill()).map(|()| cut("peer1 peer2 peer3"))?
            }
            Self::ClockStep => format!(
                "echo {} > clock; mv clock {id}.clock",
                ["+3", "-3", "+1h", "-1h", "+2d"][rng.below(5) as usize]
            ),
            Self::FullDisk => format!("fallocate -l 1G {id}/ballast || test -e {id}/ballast"),
            Self::FlippedBits => {
                if rng.chance(1, 2) {
                    servers[at].kill()?;
                }
                for file in
                    ["wal", "runs"].into_iter().flat_map(|kind| files(&servers.folder().join(&id), kind))
                {
                    // A running host may have removed the file.
                    drop(file.metadata().and_then(|found| flip(&(file, rng.below(found.len().max(1))))));
                }
                return Ok(());
            }
            Self::NewDisk => servers[at].kill().map(|()| format!("rm -r {id}/db {id}/peer"))?,
        };
        shell(servers.folder(), &line).await.map(drop)
    }

    pub(super) async fn end(self, servers: &mut Servers, at: usize) -> Result<()> {
        let line = match self {
            Self::Freeze => return servers[at].signal(Signal::CONT),
            Self::Partition => "nft delete table ip z4".to_owned(),
            Self::ClockStep => format!("echo +0 > clock; mv clock {}.clock", servers[at].id),
            Self::FullDisk => format!("rm {}/ballast", servers[at].id),
            _ => {
                return servers
                    .iter_mut()
                    .filter(|server| server.pid().is_none())
                    .try_for_each(|server| server.start());
            }
        };
        shell(servers.folder(), &line).await.map(drop)
    }
}

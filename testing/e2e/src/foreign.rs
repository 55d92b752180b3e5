//! `cargo xtask foreign`: uses z4 with programs that know nothing of it, in about a minute. CI runs this.
//!
//! These are `etcdctl`, the `mariadb` prompt with its tools, and PyMySQL. The last two also log in to a secured host. If one
//! of them is missing, the test fails. `.ci/tools` installs them.
//!
//! # Not here
//! - Clients that take long to install or to run: `cargo xtask cluster clients`, and the rest of `sql-clients/check.py`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::cluster::etcdctl;
use crate::workspace::{self, Programs};

/// Runs the tests with all foreign clients.
///
/// # Errors
/// If a client is missing, or a check fails.
pub fn run(programs: &Programs) -> Result<()> {
    let programs = programs.folder()?;
    let mut sql = Command::new("python3");
    sql.arg(workspace::root().join("testing/e2e/sql-clients/check.py"))
        .arg(&programs)
        .args(["prompt", "pymysql"]);
    let status = sql.status().context("cannot run python3")?;
    ensure!(
        status.success(),
        "a SQL client has failed (see above); if it is missing, `. .ci/tools` installs it"
    );
    etcdctl::run(Path::new("etcdctl"), &programs)
}

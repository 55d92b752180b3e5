//! Finds the programs under test. It also re-exports xtask's helpers for running cargo.

use std::path::PathBuf;

use anyhow::{Context, Result};
pub(crate) use xtask::*;

/// Which build of z4 a test uses.
#[derive(clap::Args)]
pub(crate) struct Programs {
    /// A folder that contains the programs z4 and z4t, such as target/dist. Default: those that the tests use.
    #[arg(long, global = true, value_name = "DIR")]
    programs: Option<PathBuf>,
}

impl Programs {
    /// Returns the folder with `z4` and `z4t`, as an absolute path. Builds them if the user has named no folder.
    pub(crate) fn folder(&self) -> Result<PathBuf> {
        match &self.programs {
            Some(folder) => {
                folder.canonicalize().with_context(|| format!("cannot read the folder {}", folder.display()))
            }
            None => build(&["z4", "z4t", "z4-conformance"]),
        }
    }
}

/// Returns `seed`, or a random one that is short enough to type.
pub(crate) fn seed_or_random(seed: Option<u64>) -> Result<u64> {
    Ok(seed.unwrap_or(u128::from_le_bytes(z4_env::entropy()?) as u32 as u64))
}

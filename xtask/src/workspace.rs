//! The crates of the workspace and their direct dependencies.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::Value;
pub(crate) use xtask::*;

/// Why a crate depends on another one: for the program itself, to build it, or for its tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Normal,
    Build,
    Test,
}

/// One crate of the workspace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Crate {
    pub(crate) name: String,
    pub(crate) has_library: bool,
    pub(crate) dependencies: Vec<(String, Use)>,
    /// The folder of the crate, relative to the root.
    pub(crate) folder: PathBuf,
}

/// Returns all crates of the workspace, sorted by name.
pub(crate) fn load() -> Result<Vec<Crate>> {
    let metadata = metadata()?;
    let packages = metadata["packages"].as_array().context("the output of cargo metadata has no packages")?;
    let mut crates = packages.iter().map(read_crate).collect::<Result<Vec<_>>>()?;
    crates.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(crates)
}

fn read_crate(package: &Value) -> Result<Crate> {
    let name = package["name"].as_str().context("cargo metadata lists a package without a name")?.to_owned();
    let list = |key: &str| package[key].as_array().cloned().unwrap_or_default();
    let dependencies = list("dependencies").iter().map(read_dependency).collect::<Result<_>>()?;
    let has_library = list("targets").iter().any(|target| target["kind"][0] == "lib");
    let manifest = Path::new(package["manifest_path"].as_str().context("cargo metadata lists no manifest")?);
    let folder = manifest.parent().and_then(|folder| folder.strip_prefix(root()).ok());
    let folder = folder.with_context(|| format!("{name} is outside of the repository"))?.to_owned();
    Ok(Crate { name, has_library, dependencies, folder })
}

fn read_dependency(dependency: &Value) -> Result<(String, Use)> {
    let name = dependency["name"].as_str().context("cargo metadata lists a dependency without a name")?;
    let purpose = match dependency["kind"].as_str() {
        None => Use::Normal,
        Some("build") => Use::Build,
        Some("dev") => Use::Test,
        Some(other) => bail!("cargo metadata lists an unknown kind of dependency: {other}"),
    };
    Ok((name.to_owned(), purpose))
}

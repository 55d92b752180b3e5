//! Hosts in the containers of `make compose_up`.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::fleet::Fleet;
use super::z4t_command::Z4tCommand;
use crate::workspace;

/// The ports for clients that docker/docker-compose.yaml publishes on this machine.
const SERVICES: [u16; 3] = [6355, 6455, 6555];

/// Three running containers. Dropping this removes them and their data.
pub(crate) struct Containers {
    tool: Z4tCommand,
    compose: Vec<String>,
}

impl Containers {
    /// Builds the image and starts the three containers.
    pub(crate) fn up(binaries: &Path) -> Result<Self> {
        let has_plugin = Command::new("docker")
            .args(["compose", "version"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .is_ok_and(|status| status.success());
        let compose = if has_plugin { vec!["docker", "compose"] } else { vec!["docker-compose"] };
        let compose = compose.into_iter().map(str::to_owned).collect();
        let fleet = Self { tool: Z4tCommand::new(binaries), compose };
        make("compose_down")?;
        make("compose_up")?;
        Ok(fleet)
    }

    fn compose(&self, arguments: &[&str]) -> Result<()> {
        let status = Command::new(&self.compose[0])
            .args(&self.compose[1..])
            .args(arguments)
            .current_dir(workspace::root())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .context("cannot run docker-compose")?;
        ensure!(status.success(), "docker-compose {}: {status}", arguments.join(" "));
        Ok(())
    }
}

fn make(target: &str) -> Result<()> {
    println!("make {target}");
    let status = workspace::command("make").arg(target).status()?;
    ensure!(status.success(), "make {target}: {status}");
    Ok(())
}

impl Fleet for Containers {
    fn len(&self) -> usize {
        SERVICES.len()
    }

    fn id(&self, at: usize) -> String {
        format!("peer{}", at + 1)
    }

    fn service(&self, at: usize) -> String {
        format!("127.0.0.1:{}", SERVICES[at])
    }

    fn peer(&self, at: usize) -> String {
        format!("peer{}:6356", at + 1)
    }

    fn start(&mut self, at: usize) -> Result<()> {
        self.compose(&["start", &self.id(at)])
    }

    fn stop(&mut self, at: usize) -> Result<()> {
        self.compose(&["stop", &self.id(at)])
    }

    fn tool(&self) -> &Z4tCommand {
        &self.tool
    }

    fn log_tail(&self, at: usize) -> String {
        let output = Command::new(&self.compose[0])
            .args(&self.compose[1..])
            .args(["logs", "--tail", "12", &self.id(at)])
            .current_dir(workspace::root())
            .output();
        output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        if let Err(error) = self.compose(&["down", "-v"]) {
            eprintln!("cannot remove the containers: {error:#}");
        }
    }
}

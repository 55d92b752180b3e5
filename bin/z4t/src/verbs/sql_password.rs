//! `sql-password`: prints a line for the file of SQL users. It needs no server.
//!
//! The password comes from standard input, so it is neither in the history of the shell nor in the list of processes.
//!
//! Sources: `docs/FORMATS.md`, "SQL users".

use std::io::{self, IsTerminal as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

use crate::failure::Failure;
use crate::output;

pub(super) fn run(name: &str) -> Result<(), Failure> {
    if !(1..=64).contains(&name.len()) || !name.chars().all(|c| c.is_alphanumeric() || "_-.@".contains(c)) {
        return Err(Failure::Usage("use a name of up to 64 letters, digits and _ - . @".to_owned()));
    }
    let typed = read(name).map_err(|error| Failure::Failed(format!("cannot read the password: {error}")))?;
    match typed.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::Usage("the password is empty; type it, or pass it on standard input".to_owned())),
        password => output::line(line(name, password)),
    }
}

/// Reads one line. A terminal does not show it.
fn read(name: &str) -> io::Result<String> {
    let (input, mut line) = (io::stdin(), String::new());
    if !input.is_terminal() {
        return input.read_line(&mut line).map(|_| line);
    }
    let before = tcgetattr(&input)?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&input, OptionalActions::Now, &hidden)?;
    output::talk(format_args!("Type the password of {name}. It is not shown."));
    let read = input.read_line(&mut line);
    tcsetattr(&input, OptionalActions::Now, &before)?;
    read.map(|_| line)
}

fn line(name: &str, password: &str) -> String {
    format!(
        "{name}:{:x}:{:x}",
        Sha1::digest(Sha1::digest(password)),
        Sha256::digest(Sha256::digest(password))
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_line_has_the_digests_that_the_server_expects() {
        assert_eq!(
            super::line("ann", "secret"),
            "ann:14e65567abdb5135d0cfd9a70b3032c179a49ee7:3881219d087dd9c634373fd33dfa33a2cb6bfc6c520b64b8bb60ef2ceb534ae7"
        );
    }
}

//! The ledger: balances in memory, and every transfer in a text file.
//!
//! ```text
//! journal   bank ann 100⏎ ann bob 30⏎ │ bob cat 5⏎      one line for each transfer; it only grows
//! head      17 24 9127…               ▲                 the index, the length and the checksum at the last sync
//! ```
//! Replacing `head` is what commits the journal. `open` cuts off whatever lies behind that length, and z4 runs those
//! commands again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};

use z4_embed::{ApplyOutcome, Bytes, FileMachine, Index, LogPosition, ShardTime};

/// The only account that may go below zero. All money comes from here.
const BANK: &str = "bank";
/// The longest name of an account, bytes.
const NAME_BYTES_MAX: usize = 32;

/// The state machine. A command is `FROM TO AMOUNT`, and a question is the name of an account.
#[derive(Default)]
pub(crate) struct Ledger {
    dir: PathBuf,
    /// None while `open` reads it.
    journal: Option<BufWriter<File>>,
    /// The length and the checksum of the journal.
    length: u64,
    checksum: u64,
    balances: BTreeMap<String, i128>,
}

impl FileMachine for Ledger {
    fn open(&mut self, dir: &Path) -> io::Result<Index> {
        let [index, length, checksum] = read_head(dir)?;
        let journal = File::options().read(true).append(true).create(true).open(dir.join("journal"))?;
        self.load(&mut (&journal).take(length))?;
        if (self.length, self.checksum) != (length, checksum) {
            return Err(io::Error::other("the journal does not match its checksum"));
        }
        journal.set_len(length)?;
        (self.dir, self.journal) = (dir.into(), Some(BufWriter::new(journal)));
        Ok(Index(index))
    }

    fn apply(&mut self, _: &LogPosition, command: &Bytes) -> io::Result<ApplyOutcome> {
        let Some((from, to, amount)) = std::str::from_utf8(command).ok().and_then(parse) else {
            return Ok("invalid: write FROM TO AMOUNT, such as: bank ann 100".into());
        };
        if from != BANK && self.balance(from) < amount {
            return Ok(format!("refused: {from} has only {}", self.balance(from)).into());
        }
        self.book(from, to, amount)?;
        let answer = format!("done: {from} has {}, {to} has {}", self.balance(from), self.balance(to));
        Ok(ApplyOutcome::from(answer).with_event(command.clone()))
    }

    fn query(&self, _: ShardTime, account: &Bytes) -> io::Result<Bytes> {
        Ok(self.balance(&String::from_utf8_lossy(account)).to_string().into())
    }

    fn sync(&mut self, index: Index) -> io::Result<()> {
        let journal = self.journal.as_mut().expect("z4 calls open first");
        journal.flush()?;
        journal.get_ref().sync_data()?;
        let mut head = File::create(self.dir.join("head.new"))?;
        writeln!(head, "{} {} {}", index.0, self.length, self.checksum)?;
        head.sync_data()?;
        fs::rename(self.dir.join("head.new"), self.dir.join("head"))?;
        File::open(&self.dir)?.sync_all()
    }

    fn save(&mut self) -> io::Result<Box<dyn Read + Send>> {
        // Later transfers are only appended, so this part of the file stays as it is.
        Ok(Box::new(File::open(self.dir.join("journal"))?.take(self.length)))
    }

    fn load(&mut self, from: &mut dyn Read) -> io::Result<()> {
        for line in BufReader::new(from).lines() {
            let line = line?;
            let (from, to, amount) =
                parse(&line).ok_or_else(|| io::Error::other("the journal is damaged"))?;
            self.book(from, to, amount)?;
        }
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.checksum
    }
}

impl Ledger {
    fn balance(&self, account: &str) -> i128 {
        self.balances.get(account).copied().unwrap_or(0)
    }

    fn book(&mut self, from: &str, to: &str, amount: i128) -> io::Result<()> {
        *self.balances.entry(from.into()).or_default() -= amount;
        *self.balances.entry(to.into()).or_default() += amount;
        let line = format!("{from} {to} {amount}\n");
        self.length += line.len() as u64;
        // The step of the hash function FNV-1a.
        self.checksum = line
            .bytes()
            .fold(self.checksum, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        self.journal.as_mut().map_or(Ok(()), |journal| journal.write_all(line.as_bytes()))
    }
}

fn parse(transfer: &str) -> Option<(&str, &str, i128)> {
    let [from, to, amount] = transfer.split_whitespace().collect::<Vec<_>>().try_into().ok()?;
    (from.len().max(to.len()) <= NAME_BYTES_MAX).then_some((from, to, amount.parse::<u32>().ok()?.into()))
}

fn read_head(dir: &Path) -> io::Result<[u64; 3]> {
    let text = match fs::read_to_string(dir.join("head")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok([0; 3]),
        text => text?,
    };
    let numbers: Vec<u64> = text.split_whitespace().map_while(|word| word.parse().ok()).collect();
    numbers.try_into().map_err(|_| io::Error::other("the file `head` is damaged"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_returns_to_the_last_sync_and_notices_a_changed_journal() -> io::Result<()> {
        let (dir, mut ledger) = (tempfile::tempdir()?, Ledger::default());
        assert_eq!(ledger.open(dir.path())?, Index(0));
        ledger.apply(&LogPosition::default(), &"bank ann 100".into())?;
        ledger.sync(Index(7))?;
        ledger.apply(&LogPosition::default(), &"ann bob 30".into())?;
        ledger = Ledger::default();
        assert_eq!((ledger.open(dir.path())?, ledger.balance("ann")), (Index(7), 100));
        assert_eq!(fs::read_to_string(dir.path().join("journal"))?, "bank ann 100\n");
        fs::write(dir.path().join("journal"), "bank ann 900\n")?;
        assert!(Ledger::default().open(dir.path()).is_err());
        Ok(())
    }
}

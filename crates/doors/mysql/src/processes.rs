//! The connections of this host and what they are doing, for SHOW PROCESSLIST and KILL.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use z4_sql::{Error, Result, Session};

use crate::pages::Builder;
use crate::stop::Stop;

/// An idle connection needs a file descriptor and about ten kilobytes.
pub(crate) const CONNECTIONS_MAX: usize = 2_000;
/// How much of a statement the list shows.
const SHOWN_CHARS: usize = 500;

#[derive(Clone, Default)]
pub(crate) struct Processes(Arc<Mutex<List>>);

#[derive(Default)]
struct List {
    last_id: u32,
    entries: BTreeMap<u32, Entry>,
}

struct Entry {
    peer: String,
    user: String,
    database: &'static str,
    /// When the last statement began or ended.
    since: Instant,
    running: Option<(String, Arc<Stop>)>,
    killed: Arc<Stop>,
}

/// A connection's place in the list. Dropping it ends its statement.
pub(crate) struct Process {
    pub(crate) id: u32,
    /// Says that the whole connection must end.
    pub(crate) killed: Arc<Stop>,
    /// Who has logged in. A client can log in again as somebody else.
    caller: Mutex<z4_service::Session>,
    all: Processes,
}

impl Processes {
    pub(crate) fn add(&self, peer: String, caller: z4_service::Session) -> Result<Process> {
        let mut list = self.lock();
        if list.entries.len() >= CONNECTIONS_MAX {
            return Err(Error::new(1040, "08004", "Too many connections: close some, or use another host"));
        }
        let mut id = list.last_id.wrapping_add(1);
        while id == 0 || list.entries.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        list.last_id = id;
        let (killed, user) = (Arc::new(Stop::default()), "unauthenticated user".to_owned());
        let entry = Entry {
            peer,
            user,
            database: "",
            since: Instant::now(),
            running: None,
            killed: Arc::clone(&killed),
        };
        list.entries.insert(id, entry);
        Ok(Process { id, killed, caller: Mutex::new(caller), all: self.clone() })
    }

    pub(crate) fn kill(&self, id: u64, query_only: bool) -> Result<()> {
        let list = self.lock();
        let entry = u32::try_from(id).ok().and_then(|id| list.entries.get(&id));
        let unknown = || format!("Unknown thread id: {id}; SHOW PROCESSLIST shows those of this host");
        let entry = entry.ok_or_else(|| Error::new(1094, "HY000", unknown()))?;
        if !query_only {
            entry.killed.stop(Error::new(1927, "70100", "Connection was killed"));
        }
        entry.interrupt();
        Ok(())
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().entries.len()
    }

    /// Adds a row for each connection.
    pub(crate) fn list(&self, page: &mut Builder<'_>) {
        for (id, entry) in &self.lock().entries {
            let statement = entry.running.as_ref().map(|(statement, _)| statement.as_str());
            page.row(&[
                ("ID", id),
                ("USER", &entry.user),
                ("HOST", &entry.peer),
                ("DB", &entry.database),
                ("COMMAND", &statement.map_or("Sleep", |_| "Query")),
                ("TIME", &entry.since.elapsed().as_secs()),
                ("STATE", &statement.map_or("", |_| "executing")),
                ("INFO", &statement),
            ]);
        }
    }

    fn lock(&self) -> MutexGuard<'_, List> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn interrupt(&self) {
        if let Some((_, stop)) = &self.running {
            stop.stop(Error::interrupted());
        }
    }
}

impl Process {
    pub(crate) fn caller(&self) -> z4_service::Session {
        self.caller.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_caller(&self, caller: z4_service::Session) {
        *self.caller.lock().unwrap_or_else(PoisonError::into_inner) = caller;
    }

    /// Notes that a statement begins. Returns the signal that KILL QUERY gives.
    pub(crate) fn begin(&self, statement: &str) -> Arc<Stop> {
        let stop = Arc::new(Stop::default());
        self.change(|entry| {
            entry.running = Some((statement.chars().take(SHOWN_CHARS).collect(), Arc::clone(&stop)))
        });
        stop
    }

    /// Notes that nothing runs. If a thread is still working on the last statement, it stops.
    pub(crate) fn rest(&self, session: &Session) {
        self.change(|entry| {
            entry.interrupt();
            (entry.running, entry.database) = (None, session.database());
            session.user().clone_into(&mut entry.user);
        });
    }

    fn change(&self, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.all.lock().entries.get_mut(&self.id) {
            entry.since = Instant::now();
            change(entry);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(entry) = self.all.lock().entries.remove(&self.id) {
            entry.interrupt();
        }
    }
}

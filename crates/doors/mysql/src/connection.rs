//! One client, from its login to its last command.
//!
//! Commands are answered one after the other. If a command fails, the client gets an error packet and can go on. If a
//! login fails or packets can no longer be told apart, it gets the error and the connection is closed.
//!
//! A query can have several statements if the client has asked for that. Drivers leave it off to make SQL injection
//! harder. Each statement has its own result and its own limits, and the first error ends the query.
//!
//! While a statement runs on its thread, the connection passes its rows on and watches the socket. If the client
//! leaves, the statement is stopped. If its user is removed or loses a right, the connection ends, whatever it is
//! doing.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;
use z4_net::Stream;
use z4_service::{BuiltinCaller, CountedConnection, PoolKind};
use z4_sql::{Error, Result, STATEMENT_BYTES_MAX, Session, StatementOutcome, split_statements};

use crate::memory::Memory;
use crate::prepared::{BoundStatement, Prepared};
use crate::processes::Process;
use crate::results::{Results, RowFormat, for_client};
use crate::statements::Statements;

use crate::wire::decode::{self, Command, Login};
use crate::wire::encode::{STATUS_MORE_RESULTS, status};
use crate::wire::socket::Socket;
use crate::{errno, login};

/// How long a login may take, including the TLS handshake. It is MySQL's default.
const LOGIN_MAX: Duration = Duration::from_secs(10);
/// How long we try to tell a client why its connection ends.
const GOODBYE_MAX: Duration = Duration::from_secs(1);

/// Serves a client until its connection ends.
pub(crate) async fn serve(statements: Arc<Statements>, stream: Stream, peer: SocketAddr) {
    let statements = &*statements;
    let anonymous = statements.around.service.session(BuiltinCaller::Anonymous);
    let mut socket = Socket::new(stream, Memory::of(&anonymous, PoolKind::SqlBuffers));
    let talk = async {
        let process = &statements.around.processes.add_unauthenticated(peer, anonymous.clone());
        let (session, prepared) = (
            statements.new_session(process, ""),
            Prepared::new(Memory::of(&anonymous, PoolKind::SqlPrepared)),
        );
        let connection = Connection {
            statements,
            counted: Vec::new(),
            process,
            socket: &mut socket,
            session,
            prepared,
            multi_statements: false,
            json_as_text: false,
        };
        process.killed.unless(connection.talk()).await?
    };
    if let Err(error) = statements.shutdown.unless(talk).await.flatten() {
        tracing::debug!(%peer, %error, "a SQL connection ends");
        socket.say(|out| out.error(&error));
        drop(timeout(GOODBYE_MAX, socket.flush()).await);
    }
}

struct Connection<'a> {
    statements: &'a Statements,
    /// Its place in the quota of its user.
    counted: Vec<CountedConnection>,
    process: &'a Process,
    socket: &'a mut Socket,
    session: Session,
    prepared: Prepared,
    /// Whether a query may have several statements.
    multi_statements: bool,
    /// Whether columns of JSON are announced as text.
    json_as_text: bool,
}

impl Connection<'_> {
    async fn talk(mut self) -> Result<()> {
        timeout(LOGIN_MAX, self.greet()).await.map_err(|_| errno::too_slow())??;
        loop {
            let caller = self.process.caller();
            tokio::select! {
                biased;
                failure = caller.revoked() => return Err(errno::revoked(failure)),
                next = self.answer_all() => if next?.is_break() {
                    return Ok(());
                },
            }
        }
    }

    /// Answers commands until the client quits, or goes on as another user.
    async fn answer_all(&mut self) -> Result<ControlFlow<()>> {
        loop {
            let (payload, _share) = self.socket.receive(STATEMENT_BYTES_MAX + 1).await?;
            let answered = match decode::command(&payload).ok_or_else(errno::malformed)? {
                Command::Quit => return Ok(ControlFlow::Break(())),
                Command::ChangeUser(login) => {
                    timeout(LOGIN_MAX, self.log_in(&login, None)).await.map_err(|_| errno::too_slow())??;
                    return Ok(ControlFlow::Continue(()));
                }
                command => self.answer(command).await,
            };
            match answered {
                Ok(()) => {}
                Err(error) if error == errno::disconnected() => return Err(error),
                Err(error) => self.socket.say(|out| out.error(&error)),
            }
        }
    }

    async fn greet(&mut self) -> Result<()> {
        let tls = self.statements.around.service.handle().tls();
        let (challenge, answer) = login::greet(self.socket, self.process.id, tls).await?;
        let bad = || Error::new(1043, "08S01", "Bad handshake: use MySQL's protocol 4.1 or later");
        let login = decode::login(&answer).ok_or_else(bad)?;
        (self.multi_statements, self.json_as_text) = (login.multi_statements, login.is_libmariadb);
        self.log_in(&login, Some(challenge)).await
    }

    async fn log_in(&mut self, login: &Login<'_>, challenge: Option<[u8; 20]>) -> Result<()> {
        let caller = login::check(self.socket, &self.statements.around.service, login, challenge)
            .await
            .inspect_err(|_| {
                self.statements.refused_logins.fetch_add(1, Relaxed);
            })?;
        self.counted.clear();
        caller.count_connection(&mut self.counted).map_err(errno::over_quota)?;
        self.socket.memory = Memory::of(&caller, PoolKind::SqlBuffers);
        self.prepared = Prepared::new(Memory::of(&caller, PoolKind::SqlPrepared));
        self.process.log_in(caller)?;
        self.session = self.statements.new_session(self.process, login.user);
        if !login.database.is_empty() {
            self.session.use_database(login.database)?;
        }
        self.ok();
        Ok(())
    }

    async fn answer(&mut self, command: Command<'_>) -> Result<()> {
        match command {
            Command::Query(text) if self.multi_statements => self.run_each(&statement(text)?).await?,
            Command::Query(text) => {
                self.run(BoundStatement::plain(statement(text)?), RowFormat::Text, 0).await?
            }
            Command::Prepare(text) => self.prepare(statement(text)?).await?,
            Command::Execute { id, parameters } => {
                let bound = self.prepared.bind(id, parameters, &self.socket.memory)?;
                self.run(bound, RowFormat::Binary, 0).await?;
            }
            // These two have no answer.
            Command::LongData { id, parameter, data } => self.prepared.add_piece(id, parameter, data),
            Command::Close(id) => self.prepared.close(id),
            Command::ResetStatement(id) => self.prepared.forget_pieces(id).map(|()| self.ok())?,
            Command::UseDatabase(name) => self.session.use_database(name).map(|()| self.ok())?,
            Command::Kill(connection) => {
                self.statements
                    .carry_out(self.process, &StatementOutcome::Kill { connection, query_only: false })?;
                self.ok();
            }
            Command::Ping => self.ok(),
            Command::ResetConnection => {
                self.session.reset();
                self.prepared.close_all();
                self.ok();
            }
            Command::ListFields { table } => {
                let all =
                    self.describe(format!("SELECT * FROM `{}`", table.replace('`', "``")).into()).await?;
                self.socket.say(|out| out.fields(table, &all.columns, status(&self.session)));
            }
            Command::Statistics => {
                let around = &self.statements.around;
                let text = format!(
                    "Uptime: {}  Threads: {}",
                    around.service.uptime().as_secs(),
                    around.processes.count_for(&self.process.caller())
                );
                self.socket.say(|out| out.parts(&[text.as_bytes()]));
            }
            Command::SetOption { multi_statements } => {
                self.multi_statements = multi_statements;
                self.socket.say(|out| out.eof(status(&self.session)));
            }
            Command::Unknown(code) => {
                return Err(Error::new(
                    1047,
                    "08S01",
                    format!("z4 does not support command {code} of MySQL's protocol"),
                ));
            }
            Command::Quit | Command::ChangeUser(_) => {
                unreachable!("`answer_all` handles what can end the connection")
            }
        }
        Ok(())
    }

    fn ok(&mut self) {
        self.process.rest(&self.session);
        self.socket.say(|out| out.ok(status(&self.session)));
    }

    async fn run_each(&mut self, text: &str) -> Result<()> {
        let mut statements = split_statements(text).peekable();
        while let Some(statement) = statements.next() {
            // Results must not pile up while the client does not read.
            self.socket.flush_in_time().await.map_err(|_| errno::disconnected())?;
            let more = if statements.peek().is_some() { STATUS_MORE_RESULTS } else { 0 };
            self.run(BoundStatement::plain(statement.into()), RowFormat::Text, more).await?;
        }
        Ok(())
    }

    /// Runs one statement. `flags` are added to the status in its answer.
    async fn run(&mut self, bound: BoundStatement, form: RowFormat, flags: u8) -> Result<()> {
        let (mut results, mut parts) = Results::new(
            form,
            self.json_as_text,
            status(&self.session) | flags,
            self.socket.next_packets(),
            self.socket.memory.clone(),
        );
        let text = Arc::clone(&bound.text);
        let (outcome, rest) = {
            let running = self.statements.run(
                self.process,
                &mut self.session,
                &text,
                move |engine, session, source| {
                    let outcome = engine.run(session, &bound.text, &bound.values()?, source, &mut results)?;
                    Ok((outcome, results))
                },
            );
            let mut running = pin!(running);
            loop {
                tokio::select! {
                    biased;
                    done = &mut running => break done?.value,
                    Some(part) = parts.recv(), if self.socket.is_flushed() => self.socket.queue(part),
                    attended = self.socket.attend() => attended?,
                }
            }
        };
        self.statements.carry_out(self.process, &outcome)?;
        if let StatementOutcome::Rows(_) = outcome {
            while let Ok(part) = parts.try_recv() {
                self.socket.queue(part);
            }
            let mut rest = rest.rest();
            rest.eof(status(&self.session) | flags);
            return self.socket.send(rest);
        }
        self.socket.say(|out| out.ok(status(&self.session) | flags));
        Ok(())
    }

    async fn prepare(&mut self, text: Arc<str>) -> Result<()> {
        let z4_sql::PreparedStatement { parameters, columns } = self.describe(Arc::clone(&text)).await?;
        let too_many = |_| Error::new(1390, "HY000", "Prepared statement contains too many placeholders");
        let count = u16::try_from(parameters).map_err(too_many)?;
        let id = self.prepared.add(text, parameters)?;
        let mut packets = self.socket.next_packets();
        packets.prepared(id, count, &columns, status(&self.session));
        self.socket.send(packets).inspect_err(|_| self.prepared.close(id))
    }

    async fn describe(&mut self, text: Arc<str>) -> Result<z4_sql::PreparedStatement> {
        let shown = Arc::clone(&text);
        let described =
            self.statements.run(self.process, &mut self.session, &shown, move |engine, session, source| {
                engine.prepare(session, &text, source)
            });
        let prepared = described.await?.value;
        Ok(z4_sql::PreparedStatement {
            columns: for_client(&prepared.columns, self.json_as_text),
            ..prepared
        })
    }
}

fn statement(bytes: &[u8]) -> Result<Arc<str>> {
    let what = "the statement is not UTF-8: use the character set utf8mb4, and write bytes as X'00ff'";
    std::str::from_utf8(bytes).map(Arc::from).map_err(|_| Error::new(1300, "HY000", what))
}

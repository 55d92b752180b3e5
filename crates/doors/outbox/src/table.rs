//! All statements about the two tables of an outbox, and what becomes of a row.
//!
//! # Invariants
//! - Each statement checks that it runs on a primary, in the outbox that we have opened, and that we still own it.
//!   Behind a pool, the database can change while our connection stays.
//! - Each cleanup writes something. Otherwise a repeated delete would not wait for the synchronous standby.
//! - A cleanup counts only after a second transaction has seen its effect. Policies, triggers and rules can make a
//!   statement succeed without doing anything, and a row that outlives its receipt would become a second task.

use std::collections::BTreeSet;

use tokio::time::Instant;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};
use z4_proto::convert::{queue_name, request_id};
use z4_service::{Admitted, Session, SourceRows};
use z4_tasks::{HandOverSource, SourceCleanup, SourceRow, SourceRowId};
use z4_types::{ClusterVersion, DurationMs, ErrorKind, Failure, QueueName, cut, labels, reason};

use crate::connection::{Connection, Parameter, failure, unavailable};
use crate::health::{BAD_ROWS_MAX, Backlog};

/// The limits of one select. Its last row may exceed the bytes.
const ROWS_MAX: usize = 1_000;
const BYTES_MAX: i64 = 8 << 20;
/// An error can quote the options, which can be long.
const ERROR_BYTES_MAX: usize = 500;
/// A host that has not renewed its turn for so long loses it.
const TURN: &str = "interval '3 seconds'";
/// What the column `owner` must be, if `$1` is our life. Oids alone do not identify a table, because every new server
/// hands out the same ones. A physical standby shares the system identifier of its primary.
const OWNER: &str = "concat_ws('/', $1, current_database(), 'z4_outbox'::regclass::oid,
    (SELECT oid FROM pg_database WHERE datname = current_database()), (pg_control_system()).system_identifier)";
/// The only form that z4 0.2.0 accepts. It is replaced once the cluster has version 3.
const LEGACY_OWNER: &str = "concat_ws('/', $1, current_database(), 'z4_outbox'::regclass::oid)";
/// Whether row-level security may hide rows from us. No query can reveal a hidden row, so we inspect the SELECT
/// policies for our role: one permissive policy and all restrictive ones must be `USING (true)`. Role 0 is `PUBLIC`.
const MAY_HIDE_ROWS: &str = "row_security_active('z4_outbox'::regclass) AND (
    SELECT bool_or(polpermissive AND rule = 'true') AND bool_and(polpermissive OR rule = 'true')
    FROM pg_policy, pg_get_expr(polqual, polrelid) AS rule
    WHERE polrelid = 'z4_outbox'::regclass AND polcmd IN ('r', '*')
        AND EXISTS (SELECT FROM unnest(polroles) AS role WHERE role = 0 OR pg_has_role(role, 'USAGE'))
) IS NOT TRUE";
/// Whether no other transaction has locked the row `candidate`, which would block our cleanup and with it all queues.
/// Trying a lock is a write, so we do that only if some transaction has touched the row.
const IS_UNLOCKED: &str =
    "(candidate.xmax = 0 OR EXISTS (SELECT FROM z4_outbox WHERE seq = candidate.seq FOR UPDATE SKIP LOCKED))";
/// The age of a row in seconds. Subtracting the times themselves would fail for `infinity`.
const AGE: &str = "date_part('epoch', clock_timestamp()) - date_part('epoch', created_at)";

/// An outbox that this cluster owns.
pub(crate) struct Table {
    connection: Connection,
    session: Session,
    life: String,
    /// The random id of the outbox.
    id: String,
    /// The form of the owner that we have written.
    owner_form: &'static str,
    /// Whether `z4_outbox` is a view, which has no column `xmax`.
    is_view: bool,
    /// How many rows the next select reads. It converts the options of them all, even beyond [`BYTES_MAX`].
    row_limit: usize,
    /// Whether the last select has reached one of its limits.
    pub(crate) has_more: bool,
    /// How long it has taken.
    pub(crate) select_took: std::time::Duration,
}

impl Table {
    /// Takes the outbox if nobody owns it. This always writes, so it fails on a standby, and on a former primary that
    /// has lost its synchronous one.
    pub(crate) async fn open(
        connection: Connection,
        session: Session,
        life: String,
    ) -> Result<Self, Failure> {
        let mut table = Self {
            connection,
            session,
            life,
            id: String::new(),
            owner_form: LEGACY_OWNER,
            is_view: false,
            row_limit: ROWS_MAX,
            has_more: false,
            select_took: std::time::Duration::ZERO,
        };
        table.id = table.claim().await?;
        Ok(table)
    }

    /// Rewrites the owner if the cluster has finished an upgrade since we opened the table.
    pub(crate) async fn upgrade_owner(&mut self) -> Result<(), Failure> {
        if self.owner_form != self.current_owner_form() {
            self.claim().await?;
        }
        Ok(())
    }

    pub(crate) fn source(&self) -> Result<HandOverSource, Failure> {
        uuid_number(&self.id).map(HandOverSource::Outbox)
    }

    /// Returns whether no other host has the turn. If so, and if `keeps` is set, it is ours for the next seconds.
    /// Without `keeps` we give it up, so that the others need not wait for its end.
    pub(crate) async fn take_turn(&self, host: &str, keeps: bool) -> Result<bool, Failure> {
        // A time far in the future is from a clock that was wrong.
        let is_free =
            format!("(relay <> $3 AND relayed_at BETWEEN now() - {TURN} AND now() + {TURN}) IS NOT TRUE");
        let sql = format!(
            "kept AS (
                UPDATE z4_outbox_identity SET relay = CASE WHEN $4 THEN $3 END, relayed_at = now()
                WHERE ($4 OR relay = $3) AND {is_free} AND EXISTS (TABLE ours)
            )
            SELECT {is_free} AS is_free FROM ours"
        );
        get(&self.run(&sql, &[(&host, Type::TEXT), (&keeps, Type::BOOL)]).await?[0], "is_free")
    }

    pub(crate) async fn backlog(&self) -> Result<Backlog, Failure> {
        let sql = format!(
            "oldest AS (SELECT queue, {AGE} AS age FROM z4_outbox WHERE error IS NULL ORDER BY seq LIMIT 1),
            bad AS NOT MATERIALIZED (SELECT error FROM z4_outbox WHERE error IS NOT NULL ORDER BY seq DESC)
            SELECT coalesce(queue, '') AS queue, coalesce(age, 0) AS age,
                (SELECT count(*) FROM (SELECT FROM bad LIMIT {BAD_ROWS_MAX}) counted) AS bad_rows,
                coalesce((SELECT left(error, {ERROR_BYTES_MAX}) FROM bad LIMIT 1), '') AS error
            FROM ours LEFT JOIN oldest ON true"
        );
        let row = &self.run(&sql, &[]).await?[0];
        Ok(Backlog {
            oldest_age: age(row)?,
            oldest_queue: get(row, "queue")?,
            bad_rows: get::<i64>(row, "bad_rows")?.cast_unsigned(),
            newest_error: get(row, "error")?,
        })
    }

    /// Checks that we can see every row, and that `cleanup` has taken effect.
    pub(crate) async fn verify(&self, cleanup: &SourceCleanup) -> Result<(), Failure> {
        let sql = format!(
            "unchanged AS (
                SELECT seq FROM unnest($3, $4::uuid[], $5) AS given (seq, id, error)
                WHERE id = (SELECT id FROM z4_outbox WHERE seq = given.seq AND (given.error IS NULL OR error IS NULL))
            )
            SELECT (SELECT min(seq) FROM unchanged) AS unchanged, {MAY_HIDE_ROWS} AS may_hide_rows,
                quote_ident(current_user) AS role
            FROM ours"
        );
        let row = &self.run_for_rows(&sql, cleanup).await?[0];

        if get(row, "may_hide_rows")? {
            let role: &str = get(row, "role")?;
            return Err(unavailable(format_args!(
                "row-level security may hide rows from z4; run `CREATE POLICY z4_relay ON z4_outbox TO {role} USING \
                 (true)`, and exempt that role from restrictive policies"
            )));
        }
        match get::<Option<i64>>(row, "unchanged")? {
            None => Ok(()),
            Some(seq) => Err(unavailable(format_args!(
                "deleting or marking the row with seq {seq} had no effect; check the row-level security policies, \
                 triggers and rules of z4_outbox"
            ))),
        }
    }

    /// Writes us as the owner, unless the outbox has another one. Returns the id of the outbox.
    async fn claim(&mut self) -> Result<String, Failure> {
        // We accept both forms, because another host may have seen the upgrade finish before us.
        let we = self.current_owner_form();
        let sql = format!(
            "UPDATE z4_outbox_identity SET owner = coalesce(nullif(owner, {LEGACY_OWNER}), {we})
            RETURNING id::text, quote_nullable(owner) AS owner, quote_literal({we}) AS we,
                owner IN ({we}, {OWNER}) IS TRUE AS is_ours,
                (SELECT relkind = 'v' FROM pg_class WHERE oid = 'z4_outbox'::regclass) AS is_view"
        );
        let row = self.connection.run(&sql, &[(&self.life, Type::TEXT)]).await?.pop().ok_or_else(|| {
            unavailable(
                "z4_outbox_identity has no row that z4 can update; run the SQL that `z4t outbox schema` \
                 prints, and check the table's row-level security policies, triggers and rules",
            )
        })?;

        if !get::<bool>(&row, "is_ours")? {
            let owner: &str = get(&row, "owner")?;
            let we: &str = get(&row, "we")?;
            return Err(unavailable(format_args!(
                "the table belongs to another cluster, or is a copy (its owner is {owner}). If this \
                 cluster should take it over, delete any rows that have already become tasks, and run \
                 `UPDATE z4_outbox_identity SET owner = {we}`"
            )));
        }
        self.owner_form = we;
        self.is_view = get(&row, "is_view")?;
        get(&row, "id")
    }

    fn current_owner_form(&self) -> &'static str {
        let version = self.session.service().handle().registry().version_in_use();
        if version >= ClusterVersion::THIRD { OWNER } else { LEGACY_OWNER }
    }

    /// Like [`Table::run`], with three arrays as parameters: the `seq`, `id` and `error` of the rows in `cleanup`.
    async fn run_for_rows(&self, rest: &str, cleanup: &SourceCleanup) -> Result<Vec<Row>, Failure> {
        let taken = cleanup.taken.iter().map(|row| (row, None));
        let refused = cleanup.refused.iter().map(|(row, error)| (row, Some(error)));
        let (numbers, ids, errors): (Vec<_>, Vec<_>, Vec<_>) = taken
            .chain(refused)
            .map(|(row, error)| {
                let error = error.map(|text| cut(text, ERROR_BYTES_MAX).replace(char::is_control, " "));
                (row.number.cast_signed(), format!("{:032x}", row.tag), error)
            })
            .collect();

        self.run(rest, &[(&numbers, Type::INT8_ARRAY), (&ids, Type::TEXT_ARRAY), (&errors, Type::TEXT_ARRAY)])
            .await
    }

    /// Runs a statement that continues `WITH ours AS (…),`, and whose parameters begin at `$3`. It must return rows
    /// if, and only if, `ours` has one.
    async fn run(&self, rest: &str, more: &[Parameter<'_>]) -> Result<Vec<Row>, Failure> {
        let sql = format!(
            "WITH ours AS (
                SELECT * FROM z4_outbox_identity
                WHERE owner IN ({OWNER}, {}) AND id = $2::uuid AND NOT pg_is_in_recovery()
            ), {rest}",
            self.owner_form
        );
        let own: &[Parameter<'_>] = &[(&self.life, Type::TEXT), (&self.id, Type::TEXT)];
        let rows = self.connection.run(&sql, &[own, more].concat()).await?;
        if rows.is_empty() {
            return Err(unavailable("the table has a new owner, or its server is no longer the primary"));
        }
        Ok(rows)
    }

    /// Returns the task of a row. If the row is bad, the error is `Invalid` or `Denied`.
    fn convert(&self, id: SourceRowId, row: &Row) -> Result<Admitted<SourceRow>, Failure> {
        let queue = queue_name(get(row, "queue")?, "queue")?;
        let mut task = z4_api::task_from_json(get(row, "options")?, &queue, "options")?;
        if !task.payload.is_empty() {
            let what = "is not an option; use the column `payload`";
            return Err(Failure::invalid("options.payload", reason::FIELD_INVALID, what));
        }

        let uuid: &str = get(row, "id")?;
        task.payload = get::<Vec<u8>>(row, "payload")?.into();
        labels::set(&mut task.metadata, labels::OUTBOX_ROW, uuid.into());
        // The receipt does not help if an asynchronous standby brings deleted rows back.
        task.request = task.request.or(request_id(uuid, &queue, "id")?);

        self.session.admit_outbox_row(SourceRow { id, queue, task }, age(row)?)
    }
}

impl SourceRows for Table {
    async fn clean_up(&mut self, cleanup: SourceCleanup) -> Result<(), Failure> {
        // The id is compared too, because a sequence can go back after a restore. A join would be shorter, but wrong
        // statistics could make it read the whole backlog.
        let sql = "written AS (
                UPDATE z4_outbox_identity SET relay = relay WHERE owner = (SELECT owner FROM ours) RETURNING 1
            ),
            found AS (
                SELECT * FROM unnest($3, $4::uuid[], $5) AS given (seq, id, error)
                WHERE EXISTS (TABLE written) AND id = (SELECT id FROM z4_outbox WHERE seq = given.seq)
            ),
            deleted AS (DELETE FROM z4_outbox WHERE seq = ANY(ARRAY(SELECT seq FROM found WHERE error IS NULL))),
            marked AS (
                UPDATE z4_outbox SET error = $5[array_position($3, seq)]
                WHERE seq = ANY(ARRAY(SELECT seq FROM found WHERE error IS NOT NULL))
            )
            TABLE written";
        self.run_for_rows(sql, &cleanup).await?;
        self.verify(&cleanup).await
    }

    async fn select(&mut self, skipped: BTreeSet<QueueName>) -> Result<Vec<Admitted<SourceRow>>, Failure> {
        let row_limit = self.row_limit;
        let is_unlocked = if self.is_view { "true" } else { IS_UNLOCKED };
        let sql = format!(
            "oldest AS (
                SELECT seq, id::text, queue, payload, options::text, {AGE} AS age
                FROM z4_outbox candidate WHERE error IS NULL AND queue <> ALL($3) AND {is_unlocked}
                ORDER BY seq LIMIT {row_limit}
            ),
            sized AS (SELECT *, octet_length(payload) + octet_length(options) AS bytes FROM oldest),
            summed AS (SELECT *, sum(bytes) OVER (ORDER BY seq) AS total FROM sized)
            SELECT summed.* FROM ours LEFT JOIN summed ON total - bytes < {BYTES_MAX}"
        );
        let skipped = Vec::from_iter(skipped.iter().map(QueueName::as_str));
        let began = Instant::now();
        let rows = self.run(&sql, &[(&skipped, Type::TEXT_ARRAY)]).await?;
        self.select_took = began.elapsed();
        self.has_more = rows.len() == row_limit;
        let count = rows.len();

        let mut good = Vec::new();
        let mut refused = Vec::new();
        for row in rows {
            // An empty outbox gives one row of nulls.
            let Some(seq) = get::<Option<i64>>(&row, "seq")? else { break };
            self.has_more |= get::<i64>(&row, "total")? >= BYTES_MAX;
            let id = SourceRowId { number: seq.cast_unsigned(), tag: uuid_number(get(&row, "id")?)? };
            match self.convert(id, &row) {
                Ok(row) => good.push(row),
                Err(why) if matches!(why.kind, ErrorKind::Invalid | ErrorKind::Denied) => {
                    refused.push((id, why.message))
                }
                Err(failure) => return Err(failure),
            }
            // This thread also serves calls.
            tokio::task::coop::consume_budget().await;
        }

        // Read at most twice as many rows as have just fit.
        self.row_limit = if self.has_more { ROWS_MAX.min(2 * count) } else { ROWS_MAX };

        if !refused.is_empty() {
            self.clean_up(SourceCleanup { taken: Vec::new(), refused }).await?;
        }
        Ok(good)
    }
}

/// Returns a column. Somebody may have changed its type.
fn get<'a, T: FromSql<'a>>(row: &'a Row, column: &str) -> Result<T, Failure> {
    row.try_get(column).map_err(failure)
}

fn age(row: &Row) -> Result<DurationMs, Failure> {
    // The cast turns a negative age into 0.
    Ok(DurationMs((get::<f64>(row, "age")? * 1_000.0) as u64))
}

fn uuid_number(text: &str) -> Result<u128, Failure> {
    u128::from_str_radix(&text.replace('-', ""), 16)
        .map_err(|_| unavailable("the column `id` must be a uuid"))
}

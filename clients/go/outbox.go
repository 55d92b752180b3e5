// Pushing in the caller's PostgreSQL transaction. We only insert a row, and the cluster makes a task of it.

package z4

import (
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"fmt"
)

// The options go as text, because drivers differ in how they send JSON.
const insertRow = "INSERT INTO z4_outbox (id, queue, payload, options) VALUES ($1::uuid, $2, $3, $4::text::jsonb)"

// Tx is a transaction of PostgreSQL, such as a [*sql.Tx]. For pgx, see [Pgx].
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// PgxTx is what we need of a pgx.Tx. The type parameter spares us a dependency on pgx; the compiler infers it.
type PgxTx[Tag any] interface {
	Exec(ctx context.Context, query string, args ...any) (Tag, error)
}

// Pgx adapts a transaction of pgx: queue.PushTx(ctx, z4.Pgx(tx), data).
func Pgx[Tag any](tx PgxTx[Tag]) Tx { return pgxTx[Tag]{tx} }

// PushTx pushes in your own transaction: the task exists if, and only if, you commit. It cannot have [After] or
// [WithBatch].
//
// This only inserts a row into the table z4_outbox, and returns the id of the row. The task gets that as its label
// z4.outbox.id.
func (q *Queue[T]) PushTx(ctx context.Context, tx Tx, data T, options ...PushOption) (string, error) {
	task := q.Prepare(ctx, data, options...)
	if err := task.check(); err != nil {
		return "", err
	}
	if task.batch() != "" {
		return "", invalid("a task in the outbox cannot join a batch; push it directly")
	}
	if err := checkRow(q.name, task.fields); err != nil {
		return "", err
	}

	payload := task.fields["payload"].([]byte)
	if payload == nil {
		payload = []byte{} // Drivers send nil as NULL.
	}
	delete(task.fields, "payload")
	fields, err := json.Marshal(task.fields)
	if err != nil {
		return "", invalid("the options cannot be written as JSON: %v", err)
	}

	id := newUUID()
	if _, err := tx.ExecContext(ctx, insertRow, id, q.name, payload, string(fields)); err != nil {
		return "", fmt.Errorf("z4: cannot insert into the outbox: %w", err)
	}
	return id, nil
}

type pgxTx[Tag any] struct{ PgxTx[Tag] }

func (tx pgxTx[Tag]) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	_, err := tx.Exec(ctx, query, args...)
	return driver.ResultNoRows, err
}

// newUUID returns a random UUID, with the bits for its version and variant (RFC 9562).
func newUUID() string {
	var id [16]byte
	rand.Read(id[:])
	id[6] = id[6]&0x0f | 0x40
	id[8] = id[8]&0x3f | 0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}

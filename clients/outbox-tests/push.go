// `push URL` rolls one task back and commits another, with each driver. Its client has no server, and needs none.
package main

import (
	"context"
	"database/sql"
	"os"
	"time"

	"github.com/jackc/pgx/v4"
	_ "github.com/jackc/pgx/v4/stdlib"
	_ "github.com/lib/pq"

	"z4"
)

type Mail struct{ To string }

func main() {
	ctx := context.Background()
	client := must(z4.NewClient(z4.Config{URL: "127.0.0.1:1"}))

	for _, driver := range []string{"postgres", "pgx"} {
		db := must(sql.Open(driver, os.Args[1]))
		for _, end := range []func(*sql.Tx) error{(*sql.Tx).Rollback, (*sql.Tx).Commit} {
			tx := must(db.Begin())
			check(signUp(ctx, tx, z4.NewQueue[Mail](client, "go"), driver))
			check(end(tx))
		}
	}

	conn := must(pgx.Connect(ctx, os.Args[1]))
	for _, end := range []func(pgx.Tx, context.Context) error{pgx.Tx.Rollback, pgx.Tx.Commit} {
		tx := must(conn.Begin(ctx))
		must(z4.NewQueue[[]byte](client, "go").PushTx(ctx, z4.Pgx(tx), nil, z4.Delay(time.Hour)))
		check(end(tx, ctx))
	}
}

func signUp(ctx context.Context, tx *sql.Tx, mail *z4.Queue[Mail], to string) error {
	if _, err := tx.ExecContext(ctx, "INSERT INTO users (address) VALUES ($1)", to); err != nil {
		return err
	}
	_, err := mail.PushTx(ctx, tx, Mail{To: to}, z4.Key(to))
	return err
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

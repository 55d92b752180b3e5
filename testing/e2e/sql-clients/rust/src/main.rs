//! Uses the SQL port with `mysql_async` and `sqlx`. `check.py` runs it, and has created the tasks.

use mysql_async::prelude::Queryable as _;
use mysql_async::{ChangeUserOpts, Conn, Value};

const TASK: &str = "SELECT state, priority, payload, consumer FROM tasks WHERE queue = ? AND deliver_at BETWEEN ? AND ? LIMIT ?";

type Task = (String, i64, Vec<u8>, Option<String>);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = format!("mysql://ann:secret@127.0.0.1:{}/z4", std::env::args().nth(1).ok_or("name the port")?);
    let expected: [Task; 1] = [("due".into(), 7, b"\xff\0hi".into(), None)];

    let mut connection = Conn::from_url(&url).await?;
    let day = |day| Value::Date(2022, 4, day, 0, 0, 0, 0);
    assert_eq!(connection.exec::<Task, _, _>(TASK, ("welcome_emails", day(16), day(17), 5)).await?, expected);
    assert!(connection.reset().await?);
    connection.change_user(ChangeUserOpts::default()).await?;
    let values = (Value::Date(2022, 4, 16, 1, 2, 3, 4), Value::Time(true, 1, 2, 3, 4, 5), Value::Double(0.5));
    assert_eq!(connection.exec_first("SELECT ?, ?, ?", values.clone()).await?, Some(values));
    assert_eq!(connection.query_first("SELECT waiting FROM queues").await?, Some(2));
    connection.disconnect().await?;

    let pool = sqlx::MySqlPool::connect(&url).await?;
    let mut transaction = pool.begin().await?;
    let query =
        sqlx::query_as::<_, Task>(TASK).bind("welcome_emails").bind("2022-04-16").bind("2022-04-17").bind(5);
    assert_eq!(query.fetch_all(&mut *transaction).await?, expected);
    transaction.commit().await?;
    assert_eq!(sqlx::query_scalar::<_, i64>("SELECT COUNT(*) FROM queues").fetch_one(&pool).await?, 1);
    Ok(())
}

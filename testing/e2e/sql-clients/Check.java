// Uses the SQL port with MariaDB Connector/J. check.py runs it, and has created the tasks.

import java.sql.*;
import java.util.*;

public class Check {
    public static void main(String[] arguments) throws SQLException {
        for (boolean onServer : new boolean[] {false, true}) {
            String url = "jdbc:mariadb://127.0.0.1:" + arguments[0] + "/z4?useServerPrepStmts=" + onServer;
            try (Connection connection = DriverManager.getConnection(url, "ann", "secret")) {
                connection.setReadOnly(true);
                connection.setAutoCommit(false);
                readTask(connection);
                browse(connection);
                connection.commit();
            }
        }
    }

    static void readTask(Connection connection) throws SQLException {
        PreparedStatement statement = connection.prepareStatement("SELECT * FROM tasks WHERE queue = ? AND deliver_at BETWEEN ? AND ?");
        statement.setString(1, "welcome_emails");
        statement.setTimestamp(2, Timestamp.valueOf("2022-04-16 00:00:00"));
        statement.setDate(3, java.sql.Date.valueOf("2022-04-17"));
        ResultSet task = statement.executeQuery();
        same(task.next(), true);
        same(task.getObject("deliver_at"), Timestamp.valueOf("2022-04-16 08:00:00.25"));
        same(task.getObject("priority"), 7L);
        same(task.getObject("consumer"), null);
        same(task.getObject("metadata"), "{\"user_id\": \"newuser@example.com\"}");
        same(task.getBytes("payload"), new byte[] {-1, 0, 'h', 'i'});
        same(task.next(), false);
    }

    static void browse(Connection connection) throws SQLException {
        DatabaseMetaData about = connection.getMetaData();
        same(column(about.getCatalogs(), "TABLE_CAT").contains("z4"), true);
        List<String> tables = column(about.getTables("z4", null, "%", new String[] {"TABLE"}), "TABLE_NAME");
        List<String> shown = column(connection.createStatement().executeQuery("SHOW TABLES FROM z4"), "Tables_in_z4");
        same(tables.contains("tasks"), true);
        same(tables.stream().sorted().toList(), shown.stream().sorted().toList());
        same(column(about.getColumns("z4", null, "tasks", "deliver_at"), "DATA_TYPE"), List.of("" + Types.TIMESTAMP));
        about.getPrimaryKeys("z4", null, "tasks");
        about.getIndexInfo("z4", null, "tasks", false, true);
        same(about.getImportedKeys("z4", null, "tasks").next(), false);
        Statement limited = connection.createStatement();
        limited.setMaxRows(2);
        same(column(limited.executeQuery("SELECT id FROM shards ORDER BY id"), "id"), List.of("0", "1"));
    }

    static List<String> column(ResultSet rows, String name) throws SQLException {
        List<String> values = new ArrayList<>();
        while (rows.next()) values.add(rows.getString(name));
        return values;
    }

    static void same(Object found, Object expected) {
        if (!Objects.deepEquals(found, expected)) throw new AssertionError(found + " is not " + expected);
    }
}

// Makes the calls on its input with a JDBC driver, and reads all that comes back. record.py runs it.

import java.sql.*;
import java.util.*;

public class Calls {
    public static void main(String[] arguments) throws SQLException {
        int failures = 0;
        try (Connection connection = DriverManager.getConnection(arguments[0], "ann", "secret")) {
            DatabaseMetaData about = connection.getMetaData();
            System.out.println(about.getDriverName() + " " + about.getDriverMajorVersion() + "." + about.getDriverMinorVersion());
            for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
                String line = lines.nextLine();
                try {
                    call(connection, about, line);
                } catch (SQLException error) {
                    System.err.println(line + ": " + error.getMessage());
                    failures++;
                }
            }
        }
        System.exit(Math.min(failures, 1));
    }

    static void call(Connection connection, DatabaseMetaData about, String line) throws SQLException {
        switch (line) {
            case "#> isValid" -> expect(connection.isValid(60), "the connection is not valid");
            case "#> isReadOnly" -> expect(!connection.isReadOnly(), "the session is read-only at first");
            case "#> setReadOnly" -> connection.setReadOnly(true);
            case "#> setAutoCommit" -> connection.setAutoCommit(false);
            case "#> getTransactionIsolation" -> connection.getTransactionIsolation();
            case "#> setTransactionIsolation" -> connection.setTransactionIsolation(Connection.TRANSACTION_READ_UNCOMMITTED);
            case "#> rollback" -> connection.rollback();
            case "#> getWarnings" -> connection.getWarnings();
            case "#> getSQLKeywords" -> about.getSQLKeywords();
            case "#> getTypeInfo" -> read(about.getTypeInfo());
            case "#> getTables" -> expect(read(about.getTables("z4", null, "%", new String[] {"TABLE", "VIEW"})) > 0, "no tables");
            case "#> getColumns" -> expect(read(about.getColumns("z4", null, "tasks", "%")) > 0, "no columns");
            case "#> getPrimaryKeys" -> expect(read(about.getPrimaryKeys("z4", null, "tasks")) == 1, "no primary key");
            case "#> getImportedKeys" -> read(about.getImportedKeys("z4", null, "tasks"));
            case "#> getExportedKeys" -> read(about.getExportedKeys("z4", null, "tasks"));
            case "#> getProcedureColumns" -> read(about.getProcedureColumns("z4", null, null, "%"));
            default -> {
                expect(!line.startsWith("#"), "unknown call");
                try (PreparedStatement statement = connection.prepareStatement(line)) {
                    statement.setQueryTimeout(60);
                    if (statement.execute()) read(statement.getResultSet());
                }
            }
        }
    }

    /** Returns the number of rows. */
    static int read(ResultSet rows) throws SQLException {
        int count = 0;
        for (ResultSetMetaData columns = rows.getMetaData(); rows.next(); count++) {
            for (int at = 1; at <= columns.getColumnCount(); at++) {
                columns.getColumnTypeName(at);
                rows.getObject(at);
            }
        }
        return count;
    }

    static void expect(boolean holds, String otherwise) throws SQLException {
        if (!holds) throw new SQLException(otherwise);
    }
}

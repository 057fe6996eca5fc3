import java.sql.*;
import java.util.*;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.errors.ConnectException;
import org.apache.kafka.connect.sink.*;

/**
 * The least that a JDBC sink for Kafka Connect must do: it writes the records of each poll in one batch and one
 * transaction. Ready-made sinks also map schemas and types, and so are unlikely to be faster.
 */
public class TableSink extends SinkConnector {
    private Map<String, String> settings;

    @Override public String version() { return "1"; }
    @Override public ConfigDef config() { return new ConfigDef(); }
    @Override public Class<? extends Task> taskClass() { return Writer.class; }
    @Override public void start(Map<String, String> settings) { this.settings = settings; }
    @Override public List<Map<String, String>> taskConfigs(int maxTasks) { return List.of(settings); }
    @Override public void stop() {}

    public static class Writer extends SinkTask {
        private Connection connection;
        private PreparedStatement insert;

        @Override public String version() { return "1"; }

        @Override
        public void start(Map<String, String> settings) {
            try {
                connection = DriverManager.getConnection(settings.get("connection.url"));
                connection.setAutoCommit(false);
                insert = connection.prepareStatement("INSERT INTO kubemq_bench (id, body) VALUES (?, ?)");
            } catch (SQLException error) {
                throw new ConnectException(error);
            }
        }

        @Override
        public void put(Collection<SinkRecord> records) {
            try {
                for (SinkRecord record : records) {
                    Map<?, ?> fields = (Map<?, ?>) record.value();
                    insert.setString(1, (String) fields.get("id"));
                    insert.setString(2, (String) fields.get("body"));
                    insert.addBatch();
                }
                insert.executeBatch();
                connection.commit();
            } catch (SQLException error) {
                throw new ConnectException(error);
            }
        }

        @Override
        public void stop() {
            try {
                if (connection != null) connection.close();
            } catch (SQLException error) {
                throw new ConnectException(error);
            }
        }
    }
}

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.errors.ConnectException;
import org.apache.kafka.connect.source.ExactlyOnceSupport;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/** A source for Kafka Connect that copies the lines of `file` to `topic`, and resumes at the offset that Connect stored. */
public class LineSource extends SourceConnector {
    private Map<String, String> config;

    @Override
    public void start(Map<String, String> config) {
        this.config = config;
    }

    @Override
    public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> config) {
        return ExactlyOnceSupport.SUPPORTED;
    }

    @Override
    public Class<? extends Task> taskClass() {
        return LineTask.class;
    }

    @Override
    public List<Map<String, String>> taskConfigs(int maxTasks) {
        return List.of(config);
    }

    @Override
    public ConfigDef config() {
        return new ConfigDef();
    }

    @Override
    public String version() {
        return "1";
    }

    @Override
    public void stop() {}

    public static class LineTask extends SourceTask {
        static final Map<String, String> SOURCE = Map.of("source", "file");
        static final int POLL_MILLISECONDS = 100;

        private Map<String, String> config;
        private int position;

        @Override
        public void start(Map<String, String> config) {
            this.config = config;
            Map<String, Object> offset = context.offsetStorageReader().offset(SOURCE);
            position = offset == null ? 0 : ((Number) offset.get("position")).intValue();
        }

        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            Thread.sleep(POLL_MILLISECONDS);
            String text = read();

            List<SourceRecord> records = new ArrayList<>();
            for (int end = text.indexOf('\n', position); end >= 0; end = text.indexOf('\n', position)) {
                String line = text.substring(position, end);
                position = end + 1;
                records.add(new SourceRecord(SOURCE, Map.of("position", position), config.get("topic"), Schema.STRING_SCHEMA, line));
            }
            return records;
        }

        private String read() {
            try {
                return Files.readString(Path.of(config.get("file")));
            } catch (IOException error) {
                throw new ConnectException(error);
            }
        }

        @Override
        public String version() {
            return "1";
        }

        @Override
        public void stop() {}
    }
}

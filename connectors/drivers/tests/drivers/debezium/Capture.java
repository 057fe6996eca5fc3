import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.util.Properties;

/** Runs a connector with the settings in the arguments, and prints its records until the table `done` gets a row. */
class Capture {
    public static void main(String[] arguments) {
        var settings = new Properties();
        for (var argument : arguments) {
            var parts = argument.split("=", 2);
            settings.setProperty(parts[0], parts[1]);
        }

        DebeziumEngine.create(Json.class).using(settings).notifying(event -> {
            if (event.destination().endsWith(".done")) {
                Runtime.getRuntime().halt(0);
            }
            System.out.printf("{\"topic\":\"%s\",\"key\":%s,\"value\":%s}%n", event.destination(), event.key(), event.value());
        }).using((success, message, error) -> {
            System.err.println(message + ": " + error);
            Runtime.getRuntime().halt(1);
        }).build().run();
    }
}

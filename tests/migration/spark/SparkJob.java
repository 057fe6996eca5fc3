import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/** Writes a line for each record after its checkpoint, and exits. Arguments: BOOTSTRAP TOPICS DIRECTORY. */
public class SparkJob {
    public static void main(String[] arguments) throws Exception {
        String directory = arguments[2];
        SparkSession spark = SparkSession.builder()
            .master("local[2]")
            .config("spark.driver.host", "127.0.0.1")
            .config("spark.ui.enabled", false)
            .config("spark.log.level", "WARN")
            .getOrCreate();

        spark.readStream()
            .format("kafka")
            .option("kafka.bootstrap.servers", arguments[0])
            .option("kafka.isolation.level", "read_committed")
            .option("subscribe", arguments[1])
            .option("startingOffsets", "earliest")
            .option("failOnDataLoss", true)
            .load()
            .selectExpr("concat_ws(' ', topic, partition, offset, unix_millis(timestamp))")
            .writeStream()
            .format("text")
            .option("checkpointLocation", directory + "/checkpoint")
            .trigger(Trigger.AvailableNow())
            .start(directory + "/output")
            .awaitTermination();

        spark.stop();
    }
}

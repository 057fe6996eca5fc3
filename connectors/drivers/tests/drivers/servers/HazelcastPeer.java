import static java.nio.charset.StandardCharsets.UTF_8;

import com.hazelcast.client.HazelcastClient;
import com.hazelcast.client.config.ClientConfig;
import com.hazelcast.core.HazelcastInstance;
import com.hazelcast.core.HazelcastJsonValue;
import com.hazelcast.map.IMap;
import java.util.Date;
import java.util.List;

/** A Java client, which checks what the test wrote to the map `shared` and writes values for it: HazelcastPeer PORT */
public class HazelcastPeer {
    public static void main(String[] arguments) {
        ClientConfig config = new ClientConfig().setProperty("hazelcast.logging.type", "none");
        config.getNetworkConfig().addAddress("127.0.0.1:" + arguments[0]).getAutoDetectionConfig().setEnabled(false);
        HazelcastInstance client = HazelcastClient.newHazelcastClient(config);
        try {
            IMap<String, Object> map = client.getMap("shared");
            String text = "\"\u00e4\ud83d\ude00\"";
            check(new String((byte[]) map.get("bytes"), UTF_8).equals(text));
            check(map.get("string").equals(text));
            check(map.get("json").equals(new HazelcastJsonValue(text)));
            check(map.getEntryView("json").getTtl() == 600_000);
            // The length of a key decides which branch of the hash function ends it.
            for (int length = 1; length <= 8; length++) map.set("\u00e4" + "k".repeat(length), length);
            map.set("object", new Date());
            List<Object> items = List.of(new byte[] {1}, "a", 5_000_000_000L, true, 1.5, new HazelcastJsonValue("{}"));
            client.getList("items@shop").addAll(items);
        } finally {
            client.shutdown();
        }
    }

    static void check(boolean isRight) {
        if (!isRight) throw new AssertionError();
    }
}

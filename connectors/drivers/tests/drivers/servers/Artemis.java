import java.io.File;
import java.util.Set;
import org.apache.activemq.artemis.api.core.*;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.security.*;
import org.apache.activemq.artemis.core.server.*;
import org.apache.activemq.artemis.core.settings.impl.*;
import org.apache.activemq.artemis.spi.core.security.ActiveMQSecurityManager;

/**
 * Runs one ActiveMQ Artemis broker in the current directory. It has the queues a, b, canary and full, which rejects
 * messages once it holds one, and creates others only below `auto.`. While a file `denied` exists, nobody may send.
 *
 * <p>Usage: Artemis USER PASSWORD ACCEPTOR...
 */
public class Artemis {
    public static void main(String[] args) throws Exception {
        ConfigurationImpl config = new ConfigurationImpl();
        config.setJournalType(JournalType.NIO).setJournalDatasync(false).setJournalFileSize(4 << 20);
        config.setJMXManagementEnabled(false).setMaxDiskUsage(-1).setAuthorizationCacheSize(0);
        for (int index = 2; index < args.length; index++) {
            config.addAcceptorConfiguration("acceptor" + index, args[index]);
        }
        for (String name : new String[] {"a", "b", "canary", "full"}) {
            config.addQueueConfiguration(QueueConfiguration.of(name).setRoutingType(RoutingType.ANYCAST));
        }
        config.addAddressSetting(
                "#", new AddressSettings().setAutoCreateAddresses(false).setAutoCreateQueues(false).setMaxDeliveryAttempts(-1));
        config.addAddressSetting(
                "auto.#", new AddressSettings().setAutoCreateAddresses(true).setAutoCreateQueues(true));
        config.addAddressSetting(
                "full", new AddressSettings().setMaxSizeBytes(1).setAddressFullMessagePolicy(AddressFullMessagePolicy.FAIL));
        ActiveMQSecurityManager logins = new ActiveMQSecurityManager() {
            @Override
            public boolean validateUser(String user, String password) {
                return args[0].equals(user) && args[1].equals(password);
            }

            @Override
            public boolean validateUserAndRole(String user, String password, Set<Role> roles, CheckType type) {
                return validateUser(user, password) && !(type == CheckType.SEND && new File("denied").exists());
            }
        };
        ActiveMQServers.newActiveMQServer(config, null, logins, true).start();
        Thread.currentThread().join();
    }
}

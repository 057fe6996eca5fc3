import org.apache.activemq.broker.*;
import org.apache.activemq.command.ConnectionInfo;

/**
 * Runs one ActiveMQ Classic broker.
 *
 * <p>Usage: Broker 'broker:(tcp://127.0.0.1:P,stomp://127.0.0.1:Q)?persistent=false' [USER PASSWORD]
 */
public class Broker {
    public static void main(String[] args) throws Exception {
        BrokerService broker = BrokerFactory.createBroker(args[0]);
        if (args.length > 2) {
            broker.setPlugins(new BrokerPlugin[] {next -> new BrokerFilter(next) {
                @Override
                public void addConnection(ConnectionContext context, ConnectionInfo info) throws Exception {
                    if (!args[1].equals(info.getUserName()) || !args[2].equals(info.getPassword())) {
                        throw new SecurityException("User name or password is invalid.");
                    }
                    super.addConnection(context, info);
                }
            }});
        }
        broker.start();
        System.out.println("started");
        broker.waitUntilStopped();
    }
}

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import javax.management.Attribute;
import javax.management.JMException;
import javax.management.MBeanAttributeInfo;
import javax.management.MBeanServer;
import javax.management.ObjectName;

/** Runs a Kafka node and serves its MBeans as text on loopback. Arguments: the port and the node's config file. */
public final class KafkaWithBeans {
    private KafkaWithBeans() {}

    public static void main(String[] args) throws IOException, ReflectiveOperationException {
        HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0])), 0);
        server.createContext("/", exchange -> {
            byte[] body = dump().getBytes(StandardCharsets.UTF_8);
            exchange.sendResponseHeaders(200, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.start();
        // Looked up by name, so that this file compiles without the broker's jars.
        Class.forName("kafka.Kafka").getMethod("main", String[].class).invoke(null, (Object) new String[] {args[1]});
    }

    /** One line per attribute: the MBean, the attribute and its value, separated by tabs. */
    private static String dump() {
        MBeanServer beans = ManagementFactory.getPlatformMBeanServer();
        StringBuilder text = new StringBuilder();
        for (ObjectName bean : beans.queryNames(null, null)) {
            if (!bean.getDomain().startsWith("kafka.")) {
                continue;
            }
            try {
                String[] names = Arrays.stream(beans.getMBeanInfo(bean).getAttributes())
                    .map(MBeanAttributeInfo::getName)
                    .toArray(String[]::new);
                for (Attribute attribute : beans.getAttributes(bean, names).asList()) {
                    text.append(bean + "\t" + attribute.getName() + "\t" + attribute.getValue() + "\n");
                }
            } catch (JMException removed) {
                System.err.println("skipped " + bean + ": " + removed);
            }
        }
        return text.toString();
    }
}

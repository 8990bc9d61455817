import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import java.util.function.Consumer;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.rest.HTTPRequest;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.apache.iceberg.rest.RESTResponse;
import org.apache.iceberg.rest.responses.ErrorResponse;
import org.apache.iceberg.rest.responses.LoadTableResponse;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.ee10.servlet.ServletHolder;
import org.eclipse.jetty.server.Server;

/** Serves Apache Iceberg's REST catalog with OAuth and vended keys. Arguments: PORT DIRECTORY. */
public final class IcebergCatalog {
    private static final Map<String, String> STORE = Map.of(
            "s3.endpoint", System.getenv("OTTLA_TEST_S3"),
            "s3.path-style-access", "true",
            "client.region", "us-east-1");
    private static final Map<String, String> KEYS = Map.of(
            "s3.access-key-id", System.getenv("OTTLA_TEST_S3_KEY"),
            "s3.secret-access-key", System.getenv("OTTLA_TEST_S3_SECRET"));

    private IcebergCatalog() {}

    public static void main(String[] args) throws Exception {
        Map<String, String> properties = new HashMap<>(Map.of(
                "uri", "jdbc:sqlite:" + args[1] + "/catalog.db?synchronous=OFF",
                "clients", "1",
                "jdbc.schema-version", "V1",
                "warehouse", "s3://test/warehouse",
                "io-impl", "org.apache.iceberg.aws.s3.S3FileIO"));
        properties.putAll(STORE);
        properties.putAll(KEYS);
        JdbcCatalog catalog = new JdbcCatalog();
        catalog.initialize("test", properties);
        ServletContextHandler context = new ServletContextHandler();
        context.addServlet(new ServletHolder(new Authenticated(new Vending(catalog))), "/*");
        Server server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0])));
        server.setHandler(context);
        server.start();
        server.join();
    }

    /** Adds the store's address to each table, and its keys if the client asks for them. */
    private static final class Vending extends RESTCatalogAdapter {
        Vending(JdbcCatalog catalog) {
            super(catalog);
        }

        @Override
        protected <T extends RESTResponse> T execute(HTTPRequest request, Class<T> type,
                Consumer<ErrorResponse> onError, Consumer<Map<String, String>> onHeaders) {
            T response = super.execute(request, type, onError, onHeaders);
            if (!(response instanceof LoadTableResponse table)) {
                return response;
            }
            boolean vends = request.headers().contains("X-Iceberg-Access-Delegation");
            return type.cast(LoadTableResponse.builder().withTableMetadata(table.tableMetadata())
                    .addAllConfig(STORE).addAllConfig(vends ? KEYS : Map.of()).build());
        }
    }

    /** Issues a token for the client credentials, and requires it in every other request. */
    @SuppressWarnings("serial")
    private static final class Authenticated extends RESTCatalogServlet {
        private static final String CREDENTIAL = System.getenv("OTTLA_TEST_ICEBERG_CREDENTIAL");
        // Like a signed token, it stays valid across a restart. Spark would not request another.
        private static final UUID TOKEN = UUID.nameUUIDFromBytes(CREDENTIAL.getBytes(StandardCharsets.UTF_8));

        Authenticated(RESTCatalogAdapter adapter) {
            super(adapter);
        }

        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response)
                throws IOException, jakarta.servlet.ServletException {
            boolean wantsToken = request.getRequestURI().equals("/v1/oauth/tokens");
            if (!wantsToken && ("Bearer " + TOKEN).equals(request.getHeader("Authorization"))) {
                super.service(request, response);
                return;
            }
            response.setContentType("application/json");
            String credential = request.getParameter("client_id") + ":" + request.getParameter("client_secret");
            if (wantsToken && credential.equals(CREDENTIAL)) {
                response.getWriter().write(
                        "{\"access_token\":\"" + TOKEN + "\",\"token_type\":\"bearer\",\"expires_in\":3600}");
                return;
            }
            response.setStatus(HttpServletResponse.SC_UNAUTHORIZED);
            response.getWriter().write(wantsToken ? "{\"error\":\"invalid_client\"}"
                    : "{\"error\":{\"message\":\"no valid token\",\"type\":\"NotAuthorizedException\",\"code\":401}}");
        }
    }
}

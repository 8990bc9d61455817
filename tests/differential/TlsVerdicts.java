import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.InputStreamReader;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.Principal;
import java.security.PrivateKey;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLEngineResult.HandshakeStatus;
import javax.net.ssl.SSLException;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509ExtendedKeyManager;

/**
 * Completes TLS handshakes in memory with Kafka's default trust manager, for verdicts.py.
 *
 * <p>An input line has a key, its chain and the trusted certificates, in Base64. The first chain must be
 * valid for a server. An output line has the subject as which the chain is admitted as a client, or "-",
 * and whether it is accepted as the server of the host in the first argument.
 */
public final class TlsVerdicts {
    private TlsVerdicts() {}

    public static void main(String[] args) throws Exception {
        System.out.println(System.getProperty("java.version"));
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        Identity valid = null;
        for (String line : input.lines().toList()) {
            String[] fields = line.split(" ");
            Identity tested;
            try {
                tested = new Identity(fields[0], certificates(fields[1]));
            } catch (CertificateException malformed) {
                System.out.println("- false");
                continue;
            }
            valid = valid == null ? tested : valid;
            SSLContext peer = context(tested, valid.chain);
            SSLContext verifier = context(valid, certificates(fields[2]));

            SSLEngine server = verifier.createSSLEngine();
            server.setNeedClientAuth(true);
            String subject = "-";
            if (handshake(peer.createSSLEngine(), server)) {
                String name = server.getSession().getPeerPrincipal().getName();
                subject = Base64.getEncoder().encodeToString(name.getBytes(StandardCharsets.UTF_8));
            }
            SSLEngine client = verifier.createSSLEngine(args[0], 0);
            var parameters = client.getSSLParameters();
            parameters.setEndpointIdentificationAlgorithm("HTTPS");
            client.setSSLParameters(parameters);
            System.out.println(subject + " " + handshake(client, peer.createSSLEngine()));
        }
    }

    private static X509Certificate[] certificates(String list) throws CertificateException {
        var parsed = new ArrayList<X509Certificate>();
        for (String one : list.split(",")) {
            var der = new ByteArrayInputStream(Base64.getDecoder().decode(one));
            parsed.add((X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(der));
        }
        return parsed.toArray(X509Certificate[]::new);
    }

    private static SSLContext context(Identity identity, X509Certificate[] trusted) throws Exception {
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        for (X509Certificate one : trusted) {
            store.setCertificateEntry("ca" + store.size(), one);
        }
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(store);
        SSLContext context = SSLContext.getInstance("TLSv1.3");
        context.init(new KeyManager[] {identity}, trust.getTrustManagers(), null);
        return context;
    }

    private static boolean handshake(SSLEngine client, SSLEngine server) {
        client.setUseClientMode(true);
        server.setUseClientMode(false);
        ByteBuffer toServer = ByteBuffer.allocate(1 << 17);
        ByteBuffer toClient = ByteBuffer.allocate(1 << 17);
        try {
            client.beginHandshake();
            server.beginHandshake();
            for (int round = 0; round < 100; round++) {
                if (step(client, toClient, toServer) & step(server, toServer, toClient)) {
                    return true;
                }
            }
        } catch (SSLException | RuntimeException rejected) {
            // Java throws unchecked exceptions for name constraints that it cannot evaluate.
            return false;
        }
        throw new IllegalStateException("the handshake makes no progress");
    }

    /** Returns whether the engine has finished its handshake. */
    private static boolean step(SSLEngine engine, ByteBuffer in, ByteBuffer out) throws SSLException {
        engine.wrap(ByteBuffer.allocate(0), out);
        engine.unwrap(in.flip(), ByteBuffer.allocate(1 << 15));
        in.compact();
        for (Runnable task; (task = engine.getDelegatedTask()) != null; ) {
            task.run();
        }
        // Throws the failure of a task.
        engine.wrap(ByteBuffer.allocate(0), out);
        return engine.getHandshakeStatus() == HandshakeStatus.NOT_HANDSHAKING;
    }

    /** Presents its chain unchanged, whichever issuers the peer requests. */
    private static final class Identity extends X509ExtendedKeyManager {
        private final PrivateKey key;
        private final X509Certificate[] chain;

        Identity(String pkcs8, X509Certificate[] chain) throws Exception {
            var factory = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm());
            this.key = factory.generatePrivate(new PKCS8EncodedKeySpec(Base64.getDecoder().decode(pkcs8)));
            this.chain = chain;
        }

        @Override
        public String chooseEngineClientAlias(String[] types, Principal[] issuers, SSLEngine engine) {
            return List.of(types).contains(key.getAlgorithm()) ? "key" : null;
        }

        @Override
        public String chooseEngineServerAlias(String type, Principal[] issuers, SSLEngine engine) {
            return type.equals(key.getAlgorithm()) ? "key" : null;
        }

        @Override
        public X509Certificate[] getCertificateChain(String alias) {
            return chain;
        }

        @Override
        public PrivateKey getPrivateKey(String alias) {
            return key;
        }

        @Override
        public String[] getClientAliases(String type, Principal[] issuers) {
            return null;
        }

        @Override
        public String[] getServerAliases(String type, Principal[] issuers) {
            return null;
        }

        @Override
        public String chooseClientAlias(String[] types, Principal[] issuers, Socket socket) {
            return null;
        }

        @Override
        public String chooseServerAlias(String type, Principal[] issuers, Socket socket) {
            return null;
        }
    }
}

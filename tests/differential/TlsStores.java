import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.List;

/**
 * Writes the stores of cases/tls.py in the working directory. The arguments are the store password and
 * a separate key password, which keytool cannot set in a PKCS#12 file.
 */
public final class TlsStores {
    private TlsStores() {}

    public static void main(String[] args) throws Exception {
        var encoded = new PKCS8EncodedKeySpec(Files.readAllBytes(Path.of("server.key")));
        var key = KeyFactory.getInstance("EC").generatePrivate(encoded);
        Certificate[] chain = read("chain.pem");
        for (String suffix : List.of("p12", "jks")) {
            for (String name : List.of("key", "clients", "company", "password")) {
                KeyStore store = KeyStore.getInstance(suffix.equals("jks") ? "JKS" : "PKCS12");
                store.load(null, null);
                store.setKeyEntry("broker", key, args[name.equals("password") ? 1 : 0].toCharArray(), chain);
                if (!name.equals("key")) {
                    store.setCertificateEntry("clients", read("trusted.pem")[0]);
                }
                if (name.equals("company")) {
                    store.setCertificateEntry("company", chain[chain.length - 1]);
                }
                try (var file = Files.newOutputStream(Path.of(name + "." + suffix))) {
                    store.store(file, args[0].toCharArray());
                }
            }
        }
    }

    private static Certificate[] read(String name) throws Exception {
        try (var file = Files.newInputStream(Path.of(name))) {
            return CertificateFactory.getInstance("X.509").generateCertificates(file).toArray(Certificate[]::new);
        }
    }
}

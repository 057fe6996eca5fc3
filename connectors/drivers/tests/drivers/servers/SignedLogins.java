package servers;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.InetAddress;
import java.net.URLEncoder;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.util.HexFormat;
import java.util.UUID;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import org.apache.cassandra.auth.AuthenticatedUser;
import org.apache.cassandra.auth.PasswordAuthenticator;
import org.apache.cassandra.exceptions.AuthenticationException;

/** Accepts passwords, and like Amazon Keyspaces a signed challenge: of the key `test` in eu-west-1. */
public class SignedLogins extends PasswordAuthenticator {
    @Override
    public SaslNegotiator newSaslNegotiator(InetAddress client) {
        SaslNegotiator passwords = super.newSaslNegotiator(client);
        return new SaslNegotiator() {
            String nonce;
            boolean isSigned;

            public byte[] evaluateResponse(byte[] response) {
                String text = new String(response, UTF_8);
                if (text.equals("SigV4\0\0")) {
                    nonce = UUID.randomUUID().toString().replace("-", "");
                    return ("nonce=" + nonce).getBytes(UTF_8);
                }
                if (nonce == null) return passwords.evaluateResponse(response);
                try {
                    isSigned = text.equals(expected(nonce, text.substring(text.indexOf("amzdate=") + 8)));
                } catch (GeneralSecurityException error) {
                    throw new IllegalStateException(error);
                }
                if (!isSigned) throw new AuthenticationException("the signature does not match");
                return null;
            }

            public boolean isComplete() {
                return isSigned || passwords.isComplete();
            }

            public AuthenticatedUser getAuthenticatedUser() {
                return isSigned ? new AuthenticatedUser("cassandra") : passwords.getAuthenticatedUser();
            }
        };
    }

    static String expected(String nonce, String date) throws GeneralSecurityException {
        String scope = date.substring(0, 10).replace("-", "") + "/eu-west-1/cassandra/aws4_request";
        String request = "PUT\n/authenticate\nX-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential="
                + URLEncoder.encode("test/" + scope, UTF_8) + "&X-Amz-Date=" + URLEncoder.encode(date, UTF_8)
                + "&X-Amz-Expires=900\nhost:cassandra\n\nhost\n" + hash(nonce);
        byte[] key = "AWS4secret".getBytes(UTF_8);
        for (String part : scope.split("/")) key = sign(key, part);
        byte[] signature = sign(key, "AWS4-HMAC-SHA256\n" + date + "\n" + scope + "\n" + hash(request));
        return "signature=" + HexFormat.of().formatHex(signature) + ",access_key=test,amzdate=" + date;
    }

    static String hash(String text) throws GeneralSecurityException {
        return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(text.getBytes(UTF_8)));
    }

    static byte[] sign(byte[] key, String text) throws GeneralSecurityException {
        Mac mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(key, "HmacSHA256"));
        return mac.doFinal(text.getBytes(UTF_8));
    }
}

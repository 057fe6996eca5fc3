import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URI;
import java.security.MessageDigest;
import java.util.*;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallback;

/** Stands in for the IAM login of Amazon MSK: accepts a presigned URL for us-east-1 whose secret key is `secret`. */
public class MskLogin implements AuthenticateCallbackHandler {
    record Token(String value, Set<String> scope, long lifetimeMs, String principalName, Long startTimeMs)
            implements OAuthBearerToken {}

    public void configure(Map<String, ?> settings, String mechanism, List<AppConfigurationEntry> entries) {}

    public void close() {}

    public void handle(Callback[] callbacks) throws UnsupportedCallbackException {
        for (Callback callback : callbacks) {
            if (!(callback instanceof OAuthBearerValidatorCallback login)) {
                throw new UnsupportedCallbackException(callback);
            }
            try {
                verify(new URI(new String(Base64.getUrlDecoder().decode(login.tokenValue()), UTF_8)));
                login.token(new Token(login.tokenValue(), Set.of(), System.currentTimeMillis() + 900_000, "app", null));
            } catch (Exception error) {
                login.error("invalid_token", null, null);
            }
        }
    }

    static void verify(URI url) throws Exception {
        var query = new TreeMap<String, String>();
        for (String pair : url.getRawQuery().split("&")) {
            query.put(pair.split("=")[0], pair);
        }
        String given = query.remove("X-Amz-Signature"), time = query.get("X-Amz-Date").split("=")[1];
        boolean isLogin = query.remove("User-Agent") != null
                && query.get("Action").equals("Action=kafka-cluster%3AConnect")
                && url.getHost().equals("kafka.us-east-1.amazonaws.com");
        String scope = time.substring(0, 8) + "/us-east-1/kafka-cluster/aws4_request";
        String request = "GET\n/\n" + String.join("&", query.values()) + "\nhost:" + url.getHost() + "\n\nhost\n";
        byte[] key = "AWS4secret".getBytes(UTF_8);
        for (String part : scope.split("/")) {
            key = hmac(key, part);
        }
        byte[] signature = hmac(key, "AWS4-HMAC-SHA256\n" + time + "\n" + scope + "\n" + hash(request + hash("")));
        if (!isLogin || !given.equals("X-Amz-Signature=" + HexFormat.of().formatHex(signature))) {
            throw new SecurityException();
        }
    }

    static String hash(String text) throws Exception {
        return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(text.getBytes(UTF_8)));
    }

    static byte[] hmac(byte[] key, String text) throws Exception {
        Mac mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(key, "HmacSHA256"));
        return mac.doFinal(text.getBytes(UTF_8));
    }
}

import java.util.Properties;

/** The settings that connect a Kafka client to Thetis with TLS and SCRAM. */
final class Connection {
    private Connection() {}

    static Properties settings() {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", variable("KAFKA_BROKERS"));
        settings.put("security.protocol", "SASL_SSL");
        settings.put("ssl.truststore.type", "PEM");
        settings.put("ssl.truststore.location", variable("KAFKA_CA_FILE"));
        settings.put("sasl.mechanism", "SCRAM-SHA-512");
        settings.put("sasl.jaas.config", "org.apache.kafka.common.security.scram.ScramLoginModule required"
            + " username=" + quoted(variable("KAFKA_USER"))
            + " password=" + quoted(variable("KAFKA_PASSWORD")) + ";");
        return settings;
    }

    private static String variable(String name) {
        String value = System.getenv(name);
        if (value == null || value.isEmpty()) {
            throw new IllegalStateException("set the environment variable " + name);
        }
        return value;
    }

    private static String quoted(String text) {
        return '"' + text.replace("\\", "\\\\").replace("\"", "\\\"") + '"';
    }
}

// Runs each line of input as Spark SQL: `Sql SETTING=VALUE...`. Prints `rows` with a list in JSON, or `failed` with a message.
// Values have the form that tests/e2e/tables/readers.rs describes.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.math.BigDecimal;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.ZoneOffset;
import java.util.LinkedHashMap;
import java.util.Scanner;
import org.apache.logging.log4j.Level;
import org.apache.logging.log4j.core.config.Configurator;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import scala.jdk.javaapi.CollectionConverters;

public class Sql {
    private Sql() {}

    public static void main(String[] arguments) throws IOException {
        Configurator.setRootLevel(Level.OFF);
        var builder = SparkSession.builder().master("local[1]")
            .config("spark.driver.host", "127.0.0.1")
            .config("spark.driver.bindAddress", "127.0.0.1")
            .config("spark.ui.enabled", false)
            .config("spark.sql.shuffle.partitions", 1)
            .config("spark.sql.codegen.wholeStage", false)
            .config("spark.sql.datetime.java8API.enabled", true)
            .config("spark.sql.session.timeZone", "UTC")
            .config("spark.sql.extensions", "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions")
            .config("spark.sql.catalog.lake.cache-enabled", false);
        for (String setting : arguments) {
            String[] parts = setting.split("=", 2);
            builder.config(parts[0], parts[1]);
        }
        var spark = builder.getOrCreate();
        spark.sparkContext().setLogLevel("OFF");
        var json = new ObjectMapper();
        var lines = new Scanner(System.in, StandardCharsets.UTF_8);
        while (lines.hasNextLine()) {
            String response;
            try {
                var rows = spark.sql(lines.nextLine()).collectAsList().stream().map(Sql::plain).toList();
                response = "rows " + json.writeValueAsString(rows);
            } catch (Exception failure) {
                response = "failed " + json.writeValueAsString(failure.toString());
            }
            System.out.write((response + "\n").getBytes(StandardCharsets.UTF_8));
            System.out.flush();
        }
        System.exit(0);
    }

    private static Object plain(Object value) {
        if (value instanceof Row row) {
            var members = new LinkedHashMap<String, Object>();
            String[] names = row.schema().fieldNames();
            for (int index = 0; index < names.length; index++) {
                members.put(names[index], plain(row.get(index)));
            }
            return members;
        } else if (value instanceof scala.collection.Seq<?> list) {
            return CollectionConverters.asJava(list).stream().map(Sql::plain).toList();
        } else if (value instanceof scala.collection.Map<?, ?> map) {
            return CollectionConverters.asJava(map);
        } else if (value instanceof Float number) {
            return number.doubleValue();
        } else if (value instanceof BigDecimal number) {
            return number.toPlainString();
        } else if (value instanceof byte[] bytes) {
            return new String(bytes, StandardCharsets.ISO_8859_1);
        } else if (value instanceof LocalDate date) {
            return date.toEpochDay();
        } else if (value instanceof LocalDateTime time) {
            return plain(time.toInstant(ZoneOffset.UTC));
        } else if (value instanceof Instant time) {
            return time.getEpochSecond() * 1_000_000 + time.getNano() / 1_000;
        }
        return value;
    }
}

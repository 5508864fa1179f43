import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.ExecutionException;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.ReduceFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.java.functions.KeySelector;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.connector.pulsar.source.PulsarSource;
import org.apache.flink.connector.pulsar.source.enumerator.cursor.StartCursor;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Runs a job on Flink in this JVM. The arguments are `copy` or `count`, the cluster's addresses, a directory for checkpoints,
 * and perhaps the checkpoint to restore. Each line of input asks for a checkpoint, or `stop` for a savepoint.
 */
public class FlinkJobs {
    static final int PARALLELISM = 2;

    public static void main(String[] arguments) throws Exception {
        Configuration settings = new Configuration();
        settings.setString("execution.checkpointing.interval", "1 d");
        settings.setString("execution.checkpointing.dir", arguments[2]);
        settings.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        settings.setString("rest.bind-address", "127.0.0.1");
        settings.setString("rest.bind-port", "0");
        settings.setString("jobmanager.bind-host", "127.0.0.1");
        settings.setString("taskmanager.bind-host", "127.0.0.1");
        StreamExecutionEnvironment job = new StreamExecutionEnvironment(settings).setParallelism(PARALLELISM);
        if (arguments[0].equals("copy")) {
            copy(job, arguments[1]);
        } else {
            count(job, arguments[1]);
        }
        JobGraph graph = job.getStreamGraph().getJobGraph();
        if (arguments.length > 3) {
            graph.setSavepointRestoreSettings(SavepointRestoreSettings.forPath(arguments[3]));
        }
        MiniCluster flink = new MiniCluster(new MiniClusterConfiguration.Builder()
            .setConfiguration(settings)
            .setNumSlotsPerTaskManager(PARALLELISM)
            .build());
        flink.start();
        flink.submitJob(graph).get();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            if (line.equals("stop")) {
                var savepoint = flink.stopWithSavepoint(graph.getJobID(), arguments[2], false, SavepointFormatType.CANONICAL);
                System.out.println("savepoint " + savepoint.get());
                continue;
            }
            try {
                System.out.println("checkpoint " + flink.triggerCheckpoint(graph.getJobID()).get());
            } catch (ExecutionException notAllTasksRun) {
                System.out.println("checkpoint failed");
            }
        }
        flink.close();
    }

    /** From `input` to `output` through the Kafka protocol, exactly once. */
    static void copy(StreamExecutionEnvironment job, String bootstrap) {
        KafkaSource<String> source = KafkaSource.<String>builder()
            .setBootstrapServers(bootstrap)
            .setTopics("input")
            .setGroupId("copy")
            .setStartingOffsets(OffsetsInitializer.earliest())
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
            .setBootstrapServers(bootstrap)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("copy")
            .setProperty("transaction.timeout.ms", System.getProperty("transaction.timeout.ms", "3600000"))
            .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                .setTopic("output")
                .setValueSerializationSchema(new SimpleStringSchema())
                .build())
            .build();
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "input").sinkTo(sink);
    }

    /** Keeps all values that Pulsar's source reads from `input` in Flink's state, and prints it at each change. */
    static void count(StreamExecutionEnvironment job, String url) {
        PulsarSource<String> source = PulsarSource.<String>builder()
            .setServiceUrl(url)
            .setTopics("input")
            .setSubscriptionName("count")
            .setStartCursor(StartCursor.earliest())
            .setDeserializationSchema(new SimpleStringSchema())
            .build();
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "input")
            .keyBy(new OneKey())
            .reduce(new Join())
            .print("counted")
            .setParallelism(1);
    }

    public static class OneKey implements KeySelector<String, String> {
        @Override
        public String getKey(String value) {
            return "all";
        }
    }

    public static class Join implements ReduceFunction<String> {
        @Override
        public String reduce(String all, String value) {
            return all + " " + value;
        }
    }
}

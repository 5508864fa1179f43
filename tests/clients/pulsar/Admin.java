// Runs the commands of a file with pulsar-admin, all in one JVM, and checks what they print.
//
//     Admin.java SERVICE_URL HTTP_URL FILE

import java.io.*;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import org.apache.pulsar.admin.cli.PulsarAdminTool;
import org.apache.pulsar.client.api.*;

public class Admin {
    /** Sends a and b as one batch, then c and d singly. */
    static void send(String url, String topic) throws Exception {
        try (PulsarClient client = PulsarClient.builder().serviceUrl(url).build()) {
            var batching = client.newProducer().topic(topic).batchingMaxPublishDelay(1, TimeUnit.HOURS).create();
            for (String it : List.of("a", "b")) batching.newMessage().property("n", it).value(it.getBytes()).sendAsync();
            batching.flush();
            var single = client.newProducer().topic(topic).enableBatching(false).create();
            for (String it : List.of("c", "d")) single.newMessage().key("k").property("n", it).value(it.getBytes()).send();
        }
    }

    public static void main(String[] args) throws Exception {
        PrintStream out = System.out;
        var printed = new ByteArrayOutputStream();
        System.setOut(new PrintStream(printed, true));
        System.setErr(System.out);
        var settings = new Properties();
        settings.put("webServiceUrl", args[1]);
        var tool = new PulsarAdminTool(settings);
        // Its public entry ends the process.
        var run = PulsarAdminTool.class.getDeclaredMethod("run", String[].class);
        run.setAccessible(true);
        int failed = 0, all = 0;
        for (String line : Files.readAllLines(Path.of(args[2]))) {
            if (line.isEmpty() || line.startsWith("#")) continue;
            String[] parts = line.replaceFirst("^! ", "").split(" => "), words = parts[0].split(" ");
            if (words[0].equals("send")) {
                send(args[0], words[1]);
                continue;
            }
            printed.reset();
            boolean succeeded = (boolean) run.invoke(tool, (Object) words);
            String text = printed.toString().replaceAll("[\\s\"]+", " ");
            all++;
            if (succeeded == line.startsWith("!") || parts.length > 1 && !Pattern.compile(parts[1]).matcher(text).find()) {
                failed++;
                out.println("FAILED " + line + "\n    " + text);
            }
        }
        out.println(all - failed + " of " + all + " commands of pulsar-admin");
        System.exit(failed == 0 ? 0 : 1);
    }
}

import static io.dapr.client.domain.TransactionalStateOperation.OperationType.UPSERT;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.net.httpserver.HttpServer;
import io.dapr.client.DaprBodyPublishers;
import io.dapr.client.DaprClient;
import io.dapr.client.DaprClientBuilder;
import io.dapr.client.domain.ExecuteStateTransactionRequest;
import io.dapr.client.domain.State;
import io.dapr.client.domain.StateOptions;
import io.dapr.client.domain.TransactionalStateOperation;
import io.dapr.config.Properties;
import io.dapr.exceptions.DaprException;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/** Checks the Java samples of the guide. With the argument "serve", it is the app that they call. */
public class DaprSamples {
  static final Path GUIDE = Path.of("../../../docs/guides/java-and-dotnet.md");
  static final Path SOURCE = Path.of("src/main/java/DaprSamples.java");
  static final ObjectMapper JSON = new ObjectMapper();
  static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

  static void main(String[] arguments) throws Exception {
    if (List.of(arguments).contains("serve")) {
      serve();
      return;
    }
    // The SDK leaves threads behind that would keep the JVM alive.
    try {
      checkSamples();
      checkGuide();
      System.exit(0);
    } catch (Exception | AssertionError failure) {
      failure.printStackTrace();
      System.exit(1);
    }
  }

  static void checkSamples() throws Exception {
    var binary = System.getenv().getOrDefault("OUTRIGGER_BIN", "outrigger");
    var command = new ProcessBuilder(binary, "test-runtime", "--until-stdin-closes", "-f", "dapr.yaml");
    command.environment().put("CLASSPATH", System.getProperty("java.class.path")); // for the apps
    var runtime = command.redirectErrorStream(true).start();
    var ready = new CompletableFuture<String>();
    new Thread(() -> {
      runtime.inputReader().lines().forEach(line -> {
        if (line.startsWith("{\"apps\"")) ready.complete(line);
        else System.err.println(line);
      });
      ready.completeExceptionally(new IOException("the runtime has exited"));
    }).start();
    try (var stopsTheRuntime = runtime.getOutputStream()) {
      var url = "http://127.0.0.1:" + JSON.readTree(ready.get(60, TimeUnit.SECONDS)).get("port");
      try (var dapr = new DaprClientBuilder()
          .withPropertyOverride(Properties.HTTP_ENDPOINT, url)
          .withPropertyOverride(Properties.GRPC_ENDPOINT, url).build()) {
        test(dapr, url);
      }
    }
    check("runtime.stops", runtime.waitFor(30, TimeUnit.SECONDS), true);
  }

  static HttpResponse<String> sendDeposit(DaprClient dapr, String key, long cents) throws Exception {
    var pay = dapr.invokeHttpClient("pay");
    var request = pay.newRequestBuilder("deposit").header("Idempotency-Key", key)
        .header("Content-Type", "application/json").POST(DaprBodyPublishers.json(cents));
    return pay.send(request.build(), BodyHandlers.ofString());
  }

  static long deposit(DaprClient dapr, String inboxId, long cents) {
    var old = dapr.getState("statestore", "balance", Long.class).block();
    long balance = (old.getValue() == null ? 0 : old.getValue()) + cents;
    var unchanged = new StateOptions(null, StateOptions.Concurrency.FIRST_WRITE);
    var receipt = new State<>("receipt-" + inboxId, balance, null, Map.of("ttlInSeconds", "691200"), null);
    dapr.executeStateTransaction(new ExecuteStateTransactionRequest("statestore")
        .setOperations(List.of(
            new TransactionalStateOperation<>(UPSERT, new State<>("balance", balance, old.getEtag(), unchanged)),
            new TransactionalStateOperation<>(UPSERT, receipt)))
        .setMetadata(Map.of("inboxId", inboxId))).block();
    return dapr.getState("statestore", receipt.getKey(), Long.class).block().getValue();
  }

  static String takeLock(String url, String owner) throws Exception {
    var grant = post(url + "/v1.0-alpha1/lock/lockstore",
        Map.of("resourceId", "nightly", "lockOwner", owner, "expiryInSeconds", 30));
    if (!grant.get("success").asBoolean()) throw new IllegalStateException("the lock is held");
    return "lockstore/nightly; token=" + grant.get("fencingToken");
  }

  static void saveReport(DaprClient dapr, String fence, String report) {
    var item = new State<>("report", report, null, Map.of("ifFence", fence), null);
    dapr.saveBulkState("statestore", List.of(item)).block();
  }

  static JsonNode post(String url, Object body) throws Exception {
    var request = HttpRequest.newBuilder(URI.create(url)).timeout(Duration.ofMinutes(1))
        .POST(BodyPublishers.ofString(JSON.writeValueAsString(body)));
    var response = HTTP.send(request.build(), BodyHandlers.ofString());
    if (response.statusCode() != 200) throw new IOException(response.body());
    return JSON.readTree(response.body());
  }

  static void serve() throws IOException {
    var dapr = new DaprClientBuilder().build();
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    server.createContext("/deposit", exchange -> {
      var inboxId = exchange.getRequestHeaders().getFirst("Outrigger-Inbox-Id");
      try {
        long balance = deposit(dapr, inboxId, JSON.readValue(exchange.getRequestBody(), Long.class));
        exchange.sendResponseHeaders(200, 0);
        JSON.writeValue(exchange.getResponseBody(), balance);
      } catch (DaprException failure) {
        System.err.println(failure.getMessage());
        exchange.sendResponseHeaders(500, -1);
      } finally {
        exchange.close();
      }
    });
    server.start();
  }

  static void test(DaprClient dapr, String url) throws Exception {
    check("key.new", sendDeposit(dapr, "d-1", 100).body(), "100");
    check("key.retry", sendDeposit(dapr, "d-1", 100).body(), "100");
    check("key.mismatch", sendDeposit(dapr, "d-1", 5).statusCode(), 422);

    post(url + "/v1.0-alpha1/test/faults", Map.of("fault", "lose-response", "operation", "transaction"));
    check("inbox.lost", sendDeposit(dapr, "d-2", 20).statusCode(), 500);
    check("inbox.other", sendDeposit(dapr, "d-3", 3).body(), "123");
    check("inbox.retry", sendDeposit(dapr, "d-2", 20).body(), "120");
    check("inbox.once", dapr.getState("statestore", "balance", Long.class).block().getValue(), 123L);

    var fence = takeLock(url, UUID.randomUUID().toString());
    saveReport(dapr, fence, "in time");
    post(url + "/v1.0-alpha1/test/advance", Map.of("by", "1m"));
    check("fence.refused", failureOf(() -> saveReport(dapr, fence, "too late")).getErrorCode(), "FAILED_PRECONDITION");
    check("fence.kept", dapr.getState("statestore", "report", String.class).block().getValue(), "in time");
  }

  /** The guide says that its Java samples are run, so each must be a part of this file. */
  static void checkGuide() throws IOException {
    var source = Files.readString(SOURCE).replaceAll("\\s+", "");
    var samples = Pattern.compile("(?s)```java\n(.*?)```").matcher(Files.readString(GUIDE))
        .results().map(sample -> sample.group(1)).toList();
    var others = samples.stream().filter(sample -> !source.contains(sample.replaceAll("\\s+", "")));
    check("guide.found", samples.isEmpty(), false);
    check("guide.samples", others.toList(), List.of());
  }

  static DaprException failureOf(Runnable request) {
    try {
      request.run();
    } catch (DaprException failure) {
      return failure;
    }
    throw new AssertionError("the request should have failed");
  }

  static void check(String name, Object got, Object expected) {
    if (!expected.equals(got)) {
      throw new AssertionError("check " + name + " FAILED: got " + got + ", expected " + expected);
    }
    IO.println("check " + name + " ok");
  }
}

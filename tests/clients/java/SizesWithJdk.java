// Puts, lists and watches values with the JDK's HttpClient, through the JSON gateway over HTTP/2.
// tests/interop/tests/suite/real_clients/sizes.rs says how.
//
// usage: SSL_CERT_FILE=CA java SizesWithJdk URL WRITERS SIZE...

import module java.net.http;

/** The keys from "k" to "l". */
static final String PREFIX = "{\"key\":\"aw==\",\"range_end\":\"bA==\"}";

static final Pattern VALUE = Pattern.compile("\"value\": ?\"([^\"]*)\"");

HttpClient client;
String url;

SSLContext trusting(Path authority) throws Exception {
    var store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    try (var file = Files.newInputStream(authority)) {
        store.setCertificateEntry("authority", CertificateFactory.getInstance("X.509").generateCertificate(file));
    }

    var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(store);
    var context = SSLContext.getInstance("TLS");
    context.init(null, trust.getTrustManagers(), null);
    return context;
}

<T> CompletableFuture<T> post(String path, String json, HttpResponse.BodyHandler<T> handler) {
    var request = HttpRequest.newBuilder(URI.create(url + "/v3/" + path)).POST(HttpRequest.BodyPublishers.ofString(json));
    return client.sendAsync(request.build(), handler).thenApply(response -> {
        if (response.statusCode() != 200 || response.version() != HttpClient.Version.HTTP_2) {
            throw new IllegalStateException(response + " " + response.version() + " " + response.body());
        }
        return response.body();
    });
}

String base64(String text) {
    return Base64.getEncoder().encodeToString(text.getBytes(StandardCharsets.UTF_8));
}

List<Integer> valueSizes(String json) {
    return VALUE.matcher(json).results().map(value -> Base64.getDecoder().decode(value.group(1)).length).toList();
}

void main(String[] arguments) throws Exception {
    client = HttpClient.newBuilder().sslContext(trusting(Path.of(System.getenv("SSL_CERT_FILE")))).build();
    url = arguments[0];
    int writers = Integer.parseInt(arguments[1]);
    var watch = post("watch", "{\"create_request\":" + PREFIX + "}", HttpResponse.BodyHandlers.ofLines()).join().iterator();
    watch.next();

    for (var size : List.of(arguments).subList(2, arguments.length)) {
        var put = "{\"key\":\"%s\",\"value\":\"" + base64("v".repeat(Integer.parseInt(size))) + "\"}";
        var requests = IntStream.range(0, writers).mapToObj(writer -> put.replace("%s", base64("k" + writer)));
        var puts = requests.map(json -> post("kv/put", json, HttpResponse.BodyHandlers.ofString())).toList();
        puts.forEach(CompletableFuture::join);

        var listed = valueSizes(post("kv/range", PREFIX, HttpResponse.BodyHandlers.ofString()).join());
        var watched = new ArrayList<Integer>();
        while (watched.size() < writers) {
            watched.addAll(valueSizes(watch.next()));
        }
        IO.println("listed " + listed + " watched " + watched);
    }
}

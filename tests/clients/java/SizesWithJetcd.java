// Puts, lists and watches values with jetcd, on grpc-java. tests/interop/tests/suite/real_clients/sizes.rs says how.
//
// usage: java SizesWithJetcd URL WRITERS SIZE...

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;

ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
}

void fail(Throwable error) {
    error.printStackTrace();
    // The threads of the client would keep the program alive.
    System.exit(1);
}

void main(String[] arguments) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((_, error) -> fail(error));
    var client = Client.builder().endpoints(arguments[0]).maxInboundMessageSize(Integer.MAX_VALUE).build();
    var kv = client.getKVClient();
    int writers = Integer.parseInt(arguments[1]);
    var watch = new LinkedBlockingQueue<WatchResponse>();
    var option = WatchOption.builder().isPrefix(true).withCreateNotify(true).build();
    client.getWatchClient().watch(bytes("k"), option, Watch.listener(watch::add, this::fail));
    watch.take();

    for (var size : List.of(arguments).subList(2, arguments.length)) {
        var value = bytes("v".repeat(Integer.parseInt(size)));
        var puts = IntStream.range(0, writers).mapToObj(writer -> kv.put(bytes("k" + writer), value)).toList();
        puts.forEach(CompletableFuture::join);

        var list = kv.get(bytes("k"), GetOption.builder().isPrefix(true).build()).join();
        var listed = list.getKvs().stream().map(one -> one.getValue().size()).toList();
        var watched = new ArrayList<Integer>();
        while (watched.size() < writers) {
            watch.take().getEvents().forEach(event -> watched.add(event.getKeyValue().getValue().size()));
        }
        IO.println("listed " + listed + " watched " + watched);
    }
    System.exit(0);
}

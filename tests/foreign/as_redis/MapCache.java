// Redisson's RMapCache: listeners at every node get each event of a writer that uses Sentinel. The arguments are the
// nodes' ports, and queues/pom.xml has the libraries.

import module java.base;
import org.redisson.Redisson;
import org.redisson.api.RMapCache;
import org.redisson.api.map.event.EntryCreatedListener;
import org.redisson.api.map.event.EntryEvent;
import org.redisson.api.map.event.EntryExpiredListener;
import org.redisson.api.map.event.EntryRemovedListener;
import org.redisson.api.map.event.EntryUpdatedListener;
import org.redisson.config.Config;

public class MapCache {
    static final BlockingQueue<String> events = new LinkedBlockingQueue<>();

    void main(String[] ports) {
        try {
            Config config = new Config().setMinCleanUpDelay(1).setMaxCleanUpDelay(1);
            var sentinels = config.useSentinelServers().setMasterName("mymaster");
            for (String port : ports) sentinels.addSentinelAddress("redis://127.0.0.1:" + port);
            var writer = Redisson.create(config);
            Set<String> missing = new HashSet<>();
            for (String port : ports) {
                // Each map has one listener, so that no subscriber on the writer's node hides a wrong count.
                listen(port);
                RMapCache<String, String> map = writer.getMapCache("map" + port);
                for (int key = 0; key < 10; key++) {
                    map.put("k" + key, "old");
                    map.put("k" + key, "new", key % 2, TimeUnit.SECONDS);
                    if (key % 2 == 0) map.remove("k" + key);
                    for (String type : List.of("CREATED", "UPDATED", key % 2 == 0 ? "REMOVED" : "EXPIRED")) {
                        missing.add(port + " " + type + " k" + key);
                    }
                }
            }
            while (!missing.isEmpty()) {
                String event = events.poll(30, TimeUnit.SECONDS);
                if (!missing.remove(event)) throw new AssertionError("got " + event + ", and still awaits " + missing);
            }
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    static void listen(String port) {
        Config config = new Config();
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        RMapCache<String, String> map = Redisson.create(config).getMapCache("map" + port);
        map.addListener((EntryCreatedListener<String, String>) event -> record(port, event));
        map.addListener((EntryUpdatedListener<String, String>) event -> record(port, event));
        map.addListener((EntryRemovedListener<String, String>) event -> record(port, event));
        map.addListener((EntryExpiredListener<String, String>) event -> record(port, event));
    }

    static void record(String port, EntryEvent<String, String> event) {
        events.add(port + " " + event.getType() + " " + event.getKey());
    }
}

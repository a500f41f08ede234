// Jedis. tests/foreign/test_sentinel.py describes the input and output.

import module java.base;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisSentinelPool;

public class JedisPool {
    void main(String[] arguments) {
        var sentinels = Arrays.stream(System.getenv("JOBS_SENTINELS").split(",")).map(HostAndPort::from);
        var config = DefaultJedisClientConfig.builder().user(System.getenv("JOBS_USER")).password(System.getenv("JOBS_PASSWORD")).build();
        var pool = new JedisSentinelPool("mymaster", sentinels.collect(Collectors.toSet()), config, config);
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String number = lines.nextLine();
            try (var client = pool.getResource()) {
                client.set("app:jedis", number);
                IO.println(number.equals(client.get("app:jedis")) ? "accepted" : "wrong");
            } catch (RuntimeException error) {
                IO.println("failed: " + error.toString().replace('\n', ' '));
            }
        }
    }
}

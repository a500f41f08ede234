// Redisson: each job runs under a lock, and checks that no other worker holds it.
// tests/foreign/job_queues.py describes the arguments.

import module java.base;
import org.redisson.Redisson;
import org.redisson.api.RBlockingQueue;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

public class RedissonJobs {
    void main(String[] arguments) {
        try {
            Config config = new Config();
            String sentinels = System.getenv("JOBS_SENTINELS"), password = System.getenv("JOBS_PASSWORD");
            if (sentinels == null) {
                config.useSingleServer().setAddress("redis://127.0.0.1:" + arguments[1]);
            } else {
                var servers = config.useSentinelServers().setMasterName("mymaster").setPassword(password);
                for (String address : sentinels.split(",")) servers.addSentinelAddress("redis://" + address);
            }
            RedissonClient client = Redisson.create(config);
            RBlockingQueue<String> queue = client.getBlockingQueue("jobs");
            while (arguments[0].equals("work")) {
                String number = queue.take();
                record(client.getLock("lock"), number, arguments[1]);
                record(client.getFairLock("fair"), null, null);
                record(client.getReadWriteLock("shared").writeLock(), null, null);
            }
            for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
                try {
                    queue.add(lines.nextLine());
                    IO.println("accepted");
                } catch (RuntimeException error) {
                    IO.println("failed: " + error.getMessage());
                }
            }
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    static void record(RLock lock, String number, String port) throws Exception {
        Path jobs = Path.of(System.getenv("JOBS_FILE"));
        lock.lock();
        Path held = Files.createFile(jobs.resolveSibling(lock.getName()));  // It fails if another worker has the lock.
        Thread.sleep(5);
        if (number != null) {
            Files.writeString(jobs, number + " " + port + "\n", StandardOpenOption.APPEND);
        }
        Files.delete(held);
        lock.unlock();
    }
}

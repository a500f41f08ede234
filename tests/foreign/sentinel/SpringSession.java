// Spring Session with Lettuce. tests/foreign/test_sentinel.py describes the input and output.

import module java.base;
import io.lettuce.core.ReadFrom;
import org.springframework.data.redis.connection.RedisSentinelConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;

public class SpringSession {
    void main(String[] arguments) {
        var sentinels = new RedisSentinelConfiguration("mymaster", Set.of(System.getenv("JOBS_SENTINELS").split(",")));
        sentinels.setPassword(System.getenv("JOBS_PASSWORD"));
        sentinels.setSentinelPassword(System.getenv("JOBS_PASSWORD"));
        sentinels.setUsername(System.getenv("JOBS_USER"));
        sentinels.setSentinelUsername(System.getenv("JOBS_USER"));
        var client = LettuceClientConfiguration.builder().commandTimeout(Duration.ofSeconds(5));
        if (arguments[0].equals("upstream")) {
            client.readFrom(ReadFrom.UPSTREAM);
        }
        var factory = new LettuceConnectionFactory(sentinels, client.build());
        factory.start();
        var template = new RedisTemplate<String, Object>();
        template.setConnectionFactory(factory);
        template.setKeySerializer(RedisSerializer.string());
        template.setHashKeySerializer(RedisSerializer.string());
        template.afterPropertiesSet();
        serve(new RedisSessionRepository(template));
    }

    static <S extends Session> void serve(SessionRepository<S> sessions) {
        S created = sessions.createSession();
        sessions.save(created);
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String number = lines.nextLine();
            try {
                S session = sessions.findById(created.getId());
                session.setAttribute("number", number);
                sessions.save(session);
                IO.println(number.equals(sessions.findById(created.getId()).getAttribute("number")) ? "accepted" : "wrong");
            } catch (RuntimeException error) {
                IO.println("failed: " + error.toString().replace('\n', ' '));
            }
        }
    }
}

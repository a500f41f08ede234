// Spring Session's indexed repository in three applications, each at its own node. The arguments are the nodes' ports.

import module java.base;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;

public class Sessions {
    static final BlockingQueue<String> events = new LinkedBlockingQueue<>();
    static final List<FindByIndexNameSessionRepository<Session>> repositories = new ArrayList<>();

    void main(String[] ports) {
        try {
            for (String port : ports) start(Integer.parseInt(port));
            String ann = create("ann", Duration.ofMinutes(30));
            check(repositories.get(1).findByPrincipalName("ann").keySet().equals(Set.of(ann)), "the index has the session");
            repositories.get(2).deleteById(ann);
            awaitEverywhere("SessionDeletedEvent " + ann);
            awaitEverywhere("SessionExpiredEvent " + create("bob", Duration.ofSeconds(5)));
            check(repositories.get(1).findByPrincipalName("bob").isEmpty(), "the index is empty");
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    @SuppressWarnings("unchecked")
    static void start(int port) {
        var context = new AnnotationConfigApplicationContext();
        context.registerBean(LettuceConnectionFactory.class, () -> new LettuceConnectionFactory("127.0.0.1", port));
        context.register(Application.class);
        context.addApplicationListener(event -> {
            if (event instanceof AbstractSessionEvent one) events.add(one.getClass().getSimpleName() + " " + one.getSessionId());
        });
        context.refresh();
        repositories.add((FindByIndexNameSessionRepository<Session>) (Object) context.getBean(RedisIndexedSessionRepository.class));
    }

    static String create(String user, Duration timeout) throws InterruptedException {
        Session session = repositories.get(0).createSession();
        session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, user);
        session.setMaxInactiveInterval(timeout);
        repositories.get(0).save(session);
        awaitEverywhere("SessionCreatedEvent " + session.getId());
        return session.getId();
    }

    static void awaitEverywhere(String wanted) throws InterruptedException {
        for (int count = 0; count < repositories.size(); count++) {
            String event = events.poll(30, TimeUnit.SECONDS);
            check(wanted.equals(event), "the next event is " + wanted + ", not " + event);
        }
    }

    static void check(boolean holds, String what) {
        if (!holds) throw new AssertionError(what);
    }

    @EnableRedisIndexedHttpSession
    static class Application {}
}

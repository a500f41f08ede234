// Command load puts the same load on Quorate, Redis Cluster, Cassandra or etcd, each through its usual Go client.
//
// A fixed number of workers each wait for an answer before they send the next request. With -rate, requests are instead
// due at random times, however long earlier ones take, and latency counts from the time due. It prints {"event":"begin"}
// after the warm-up, and the figures at the end, with the field names of `quorate bench --json`.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
	"github.com/redis/rueidis"
	etcd "go.etcd.io/etcd/client/v3"
)

const timeout = 10 * time.Second
const inFlightMax = 4096

var errNotSent = errors.New("not sent, because too many requests were in flight")
var errWrongValue = errors.New("the key has no value of the right size")

// store is one of the clients. A get returns the size of the value.
type store struct {
	put func(ctx context.Context, key string, value []byte) error
	get func(ctx context.Context, key string) (int, error)
}

type load struct {
	store
	workers, keys, valueBytes int
	noise                     []byte
}

// recorded is what one worker has measured.
type recorded struct {
	latencies []time.Duration
	errors    map[string]int
}

func main() {
	log.SetFlags(0)
	name := flag.String("store", "", "quorate, quorate-consensus, quorate-unpipelined, redis, redis-wait, cassandra or etcd")
	addresses := flag.String("addresses", "", "host:port of the nodes, separated by commas")
	phase := flag.String("phase", "put", "fill (write each key once), put, get, or mixed (half of each)")
	prefix := flag.String("prefix", "bench:", "start of all keys")
	workers := flag.Int("concurrency", 64, "requests in flight")
	rate := flag.Float64("rate", 0, "requests a second; replaces -concurrency")
	seconds := flag.Float64("seconds", 5, "duration")
	warmUp := flag.Float64("warm-up", 1, "seconds before the measurement")
	keys := flag.Int("keys", 20_000, "number of keys")
	valueBytes := flag.Int("value-bytes", 1_000, "size of the values")
	flag.Parse()

	client, err := connect(*name, strings.Split(*addresses, ","))
	if err != nil {
		log.Fatalf("cannot connect to %s at %s: %v", *name, *addresses, err)
	}
	bench := load{client, *workers, *keys, *valueBytes, make([]byte, 1<<20+*valueBytes)}
	for i := range bench.noise {
		bench.noise[i] = byte(rand.Uint32())
	}
	if *phase == "fill" {
		if err := bench.fill(*prefix); err != nil {
			log.Fatalf("cannot write the keys to %s: %v", *name, err)
		}
		return
	}
	run := bench.run
	if *rate > 0 {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 1) // The schedule's thread holds one while it sleeps.
		run = func(phase, prefix string, seconds float64) []recorded {
			return []recorded{bench.runAtRate(phase, prefix, seconds, *rate)}
		}
	}
	run(*phase, *prefix, *warmUp)
	fmt.Println(`{"event":"begin"}`)
	began := time.Now()
	results := run(*phase, *prefix, *seconds)
	report(*phase, results, time.Since(began), *rate > 0)
}

// fill writes each key once. It repeats what fails, as a new cluster may not be complete.
func (l load) fill(prefix string) error {
	var next atomic.Int64
	var failed atomic.Pointer[error]
	var all sync.WaitGroup
	for range l.workers {
		all.Go(func() {
			for number := int(next.Add(1)) - 1; number < l.keys && failed.Load() == nil; number = int(next.Add(1)) - 1 {
				err := l.once("put", key(prefix, number))
				for attempt := 0; err != nil && attempt < 300; attempt++ {
					time.Sleep(100 * time.Millisecond)
					err = l.once("put", key(prefix, number))
				}
				if err != nil {
					failed.Store(&err)
				}
			}
		})
	}
	all.Wait()
	if err := failed.Load(); err != nil {
		return *err
	}
	return nil
}

func (l load) run(phase, prefix string, seconds float64) []recorded {
	results := make([]recorded, l.workers)
	end := time.Now().Add(time.Duration(seconds * float64(time.Second)))
	var all sync.WaitGroup
	for worker := range results {
		all.Go(func() {
			mine := recorded{make([]time.Duration, 0, 1<<14), map[string]int{}}
			for sent := time.Now(); sent.Before(end); sent = time.Now() {
				if err := l.once(phase, key(prefix, rand.IntN(l.keys))); err != nil {
					mine.errors[err.Error()]++
					time.Sleep(10 * time.Millisecond)
				} else {
					mine.latencies = append(mine.latencies, time.Since(sent))
				}
			}
			results[worker] = mine
		})
	}
	all.Wait()
	return results
}

// runAtRate starts each request when it is due. The gaps are those of many independent users (a Poisson process).
func (l load) runAtRate(phase, prefix string, seconds, rate float64) recorded {
	result := recorded{make([]time.Duration, 0, int(1.1*seconds*rate)), map[string]int{}}
	var lock sync.Mutex
	record := func(latency time.Duration, err error) {
		lock.Lock()
		defer lock.Unlock()
		if err != nil {
			result.errors[err.Error()]++
		} else {
			result.latencies = append(result.latencies, latency)
		}
	}
	var inFlight atomic.Int64
	var all sync.WaitGroup
	began := time.Now()
	for at := 0.0; at < seconds; at += rand.ExpFloat64() / rate {
		due := began.Add(time.Duration(at * float64(time.Second)))
		sleepUntil(due)
		if inFlight.Load() >= inFlightMax {
			record(0, errNotSent)
			continue
		}
		inFlight.Add(1)
		all.Go(func() {
			defer inFlight.Add(-1)
			err := l.once(phase, key(prefix, rand.IntN(l.keys)))
			record(time.Since(due), err)
		})
	}
	all.Wait()
	return result
}

// sleepUntil avoids time.Sleep, which can be a millisecond late.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		pause := syscall.NsecToTimespec(left.Nanoseconds())
		_ = syscall.Nanosleep(&pause, nil) // The loop repeats an interrupted sleep.
	}
}

func (l load) once(phase, key string) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if phase == "put" || phase == "mixed" && rand.IntN(2) == 0 {
		start := rand.IntN(1 << 20)
		return l.put(ctx, key, l.noise[start:start+l.valueBytes])
	}
	size, err := l.get(ctx, key)
	if err == nil && size != l.valueBytes {
		err = errWrongValue
	}
	return err
}

func key(prefix string, number int) string { return fmt.Sprintf("%suser%012d", prefix, number) }

func report(phase string, results []recorded, took time.Duration, withLatencies bool) {
	var latencies []time.Duration
	failed := map[string]int{}
	for _, each := range results {
		latencies = append(latencies, each.latencies...)
		for name, count := range each.errors {
			failed[name] += count
		}
	}
	sorted := slices.Sorted(slices.Values(latencies))
	percentile := func(share float64) float64 {
		if len(latencies) == 0 {
			return 0
		}
		return float64(sorted[int(share*float64(len(sorted)-1))].Microseconds()) / 1000
	}
	figures := map[string]any{
		"phase": phase, "count": len(latencies), "ops_per_s": float64(len(latencies)) / took.Seconds(),
		"p50_ms": percentile(0.5), "p99_ms": percentile(0.99), "p999_ms": percentile(0.999), "errors": failed,
	}
	if withLatencies {
		figures["latencies_ns"] = latencies // In the order in which the requests ended.
	}
	if err := json.NewEncoder(os.Stdout).Encode(figures); err != nil {
		log.Fatal(err)
	}
}

func connect(name string, addresses []string) (store, error) {
	switch name {
	case "quorate", "quorate-consensus", "quorate-unpipelined", "redis", "redis-wait":
		return connectRedis(addresses, name != "quorate-unpipelined", name == "redis-wait")
	case "cassandra":
		return connectCassandra(addresses)
	case "etcd":
		return connectEtcd(addresses)
	}
	return store{}, errors.New("no such store")
}

// connectRedis uses a client that sends the requests of all workers through few connections, or without `pipelines`
// each through its own. With `wait`, each write also waits for the replica, which takes a connection for each worker.
func connectRedis(addresses []string, pipelines, wait bool) (store, error) {
	options := rueidis.ClientOption{InitAddress: addresses, DisableCache: true, DisableAutoPipelining: !pipelines}
	client, err := rueidis.NewClient(options)
	if err != nil {
		return store{}, err
	}
	set := func(key string, value []byte) rueidis.Completed {
		return client.B().Set().Key(key).Value(rueidis.BinaryString(value)).Build()
	}
	put := func(ctx context.Context, key string, value []byte) error {
		return client.Do(ctx, set(key, value)).Error()
	}
	if wait {
		put = func(ctx context.Context, key string, value []byte) error {
			return client.Dedicated(func(connection rueidis.DedicatedClient) error {
				replies := connection.DoMulti(ctx, set(key, value), client.B().Wait().Numreplicas(1).Timeout(1000).Build())
				if err := replies[0].Error(); err != nil {
					return err
				}
				if stored, err := replies[1].AsInt64(); err != nil || stored < 1 {
					return errors.Join(errors.New("no replica has confirmed the write"), err)
				}
				return nil
			})
		}
	}
	get := func(ctx context.Context, key string) (int, error) {
		value, err := client.Do(ctx, client.B().Get().Key(key).Build()).ToString()
		return len(value), err
	}
	return store{put, get}, nil
}

// connectCassandra sends prepared statements directly to a replica of the key, and waits for a quorum.
func connectCassandra(addresses []string) (store, error) {
	cluster := gocql.NewCluster(addresses...)
	cluster.Consistency = gocql.LocalQuorum
	cluster.Timeout = timeout
	cluster.ConnectTimeout = timeout
	cluster.PoolConfig.HostSelectionPolicy = gocql.TokenAwareHostPolicy(gocql.RoundRobinHostPolicy())
	session, err := cluster.CreateSession()
	if err != nil {
		return store{}, err
	}
	for _, statement := range []string{
		`CREATE KEYSPACE IF NOT EXISTS bench
		 WITH replication = {'class': 'NetworkTopologyStrategy', 'replication_factor': 3}`,
		`CREATE TABLE IF NOT EXISTS bench.data (key text PRIMARY KEY, value blob)`,
	} {
		if err := session.Query(statement).Exec(); err != nil {
			return store{}, err
		}
	}
	put := func(ctx context.Context, key string, value []byte) error {
		return session.Query(`INSERT INTO bench.data (key, value) VALUES (?, ?)`, key, value).ExecContext(ctx)
	}
	get := func(ctx context.Context, key string) (int, error) {
		var value []byte
		err := session.Query(`SELECT value FROM bench.data WHERE key = ?`, key).ScanContext(ctx, &value)
		return len(value), err
	}
	return store{put, get}, nil
}

// findEtcdLeader returns the address of the member that leads. A new cluster needs a moment to elect one.
func findEtcdLeader(addresses []string) (string, error) {
	client, err := etcd.New(etcd.Config{Endpoints: addresses, DialTimeout: timeout})
	if err != nil {
		return "", err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for ctx.Err() == nil {
		for _, address := range addresses {
			if status, err := client.Status(ctx, address); err == nil && status.Leader == status.Header.MemberId {
				return address, nil
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
	return "", errors.New("no member leads")
}

// connectEtcd sends all requests to the leader, which saves them a hop. Reads are linearizable.
func connectEtcd(addresses []string) (store, error) {
	leader, err := findEtcdLeader(addresses)
	if err != nil {
		return store{}, err
	}
	client, err := etcd.New(etcd.Config{Endpoints: []string{leader}, DialTimeout: timeout})
	if err != nil {
		return store{}, err
	}
	put := func(ctx context.Context, key string, value []byte) error {
		_, err := client.Put(ctx, key, string(value))
		return err
	}
	get := func(ctx context.Context, key string) (int, error) {
		found, err := client.Get(ctx, key)
		if err != nil || len(found.Kvs) == 0 {
			return 0, err
		}
		return len(found.Kvs[0].Value), nil
	}
	return store{put, get}, nil
}
